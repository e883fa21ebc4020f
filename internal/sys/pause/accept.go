package pause

import (
	"context"
	"errors"
	"syscall"
	"time"
)

// Accept calls accept, a listener's method, until it returns a connection. It retries with a backoff after errors that leave the
// listener usable, such as EMFILE. It returns any other error, such as that of a closed listener, or ctx's cause.
func Accept[C any](ctx context.Context, accept func() (C, error)) (C, error) {
	for delay := 5 * time.Millisecond; ; delay = min(2*delay, 500*time.Millisecond) {
		conn, err := accept()
		var errno syscall.Errno
		if !errors.As(err, &errno) || errno == syscall.EBADF || errno == syscall.EINVAL || errno == syscall.ENOTSOCK {
			return conn, err
		}
		if err := For(ctx, delay); err != nil {
			return conn, err
		}
	}
}
