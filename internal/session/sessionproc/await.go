package sessionproc

import (
	"bufio"
	"context"
	"fmt"
	"net"
	"time"

	"github.com/holdfast/holdfast/internal/sys/pause"
)

// awaitTimeout limits Await, so that a broken store does not keep services from starting.
const awaitTimeout = 15 * time.Second

// Await waits until this node's session store accepts password, for at most awaitTimeout. It
// returns an error only if ctx is done.
func (cfg Config) Await(ctx context.Context, password string) error {
	waiting, cancel := context.WithTimeout(ctx, awaitTimeout)
	defer cancel()
	if err := await(waiting, cfg.Local(), password); err != nil && ctx.Err() == nil {
		cfg.Log.Warn("start a replica although the session store does not accept it yet", "err", err)
	}
	return context.Cause(ctx)
}

// await returns the last error of login when ctx is done. A store that listens may not know the
// password yet.
func await(ctx context.Context, addr, password string) error {
	for {
		if err := login(ctx, addr, password); err == nil || pause.For(ctx, 20*time.Millisecond) != nil {
			return err
		}
	}
}

func login(ctx context.Context, addr, password string) error {
	conn, err := (&net.Dialer{}).DialContext(ctx, "tcp", addr)
	if err != nil {
		return err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	if _, err := fmt.Fprintf(conn, "*2\r\n$4\r\nAUTH\r\n$%d\r\n%s\r\n", len(password), password); err != nil {
		return err
	}
	reply, err := bufio.NewReader(conn).ReadString('\n')
	if err == nil && reply != "+OK\r\n" {
		err = fmt.Errorf("log in: %q", reply)
	}
	return err
}
