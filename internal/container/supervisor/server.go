//go:build linux

package supervisor

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"net"
	"os"
	"sync"
	"syscall"
	"time"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/internal/sys/pidfd"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// upgradeFunc checks a request to upgrade to binary. Calling begin stops the server, which closes all
// connections.
type upgradeFunc func(binary string) (begin func(), err error)

// server handles client requests.
type server struct {
	runtime container.Runtime
	fence   *fence
	log     *slog.Logger
	started time.Time
	upgrade upgradeFunc

	conns sync.WaitGroup
}

// serve accepts connections until ctx is done, then waits for their handlers to return.
func (s *server) serve(ctx context.Context, l *net.UnixListener) error {
	stop := context.AfterFunc(ctx, func() { l.Close() })
	defer stop()
	defer s.conns.Wait()
	for {
		conn, err := pause.Accept(ctx, l.AcceptUnix)
		if ctx.Err() != nil {
			return nil
		}
		if err != nil {
			return err
		}
		s.conns.Go(func() { s.serveConn(ctx, conn) })
	}
}

// serveConn serves one connection.
func (s *server) serveConn(ctx context.Context, conn *net.UnixConn) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	defer conn.Close()
	if err := checkPeer(conn); err != nil {
		s.log.Warn("refuse client", "err", err)
		return
	}
	w := &wire{conn: conn}
	for {
		var req request
		files, err := w.read(&req)
		closeFiles(files)
		if err == nil {
			err = s.handle(ctx, w, req)
		}
		if err != nil {
			if !errors.Is(err, io.EOF) && !errors.Is(err, errDone) && ctx.Err() == nil {
				s.log.Warn("serve client", "op", req.Op, "err", err)
			}
			return
		}
	}
}

// errDone signals the normal end of a connection that became a stream.
var errDone = errors.New("done")

// checkPeer admits only root and the supervisor's own user.
func checkPeer(conn *net.UnixConn) error {
	cred, err := pidfd.Peer(conn)
	if err != nil {
		return err
	}
	if cred.Uid != 0 && int(cred.Uid) != os.Geteuid() {
		return holdfast.Errorf(holdfast.ErrInvalid, "user %d (process %d) may not use the supervisor", cred.Uid, cred.Pid)
	}
	return nil
}

// handle performs one request.
func (s *server) handle(ctx context.Context, w *wire, req request) error {
	switch req.Op {
	case "watch":
		return s.watch(ctx, w)
	case "exec", "attach":
		return s.process(ctx, w, req)
	case "upgrade":
		begin, err := s.upgrade(req.Binary)
		if err == nil {
			defer begin() // after the reply
		}
		return w.write(reply{Err: holdfast.NewWireError(err)})
	}
	result, err := s.call(ctx, req)
	if err != nil {
		return w.write(reply{Err: holdfast.NewWireError(err)})
	}
	text, err := json.Marshal(result)
	if err != nil {
		return err
	}
	return w.write(reply{Result: text})
}

// call performs the requests that have one result.
func (s *server) call(ctx context.Context, req request) (any, error) {
	switch req.Op {
	case "hello":
		return hello{PID: os.Getpid(), Binary: binaryID(), Started: s.started.UnixNano()}, nil
	case "prewarm":
		if req.Prewarm == nil {
			return nil, errNoArgument
		}
		return s.runtime.Prewarm(ctx, *req.Prewarm)
	case "start":
		if req.Spec == nil {
			return nil, errNoArgument
		}
		return s.fence.start(ctx, *req.Spec)
	case "list":
		return s.list(ctx)
	case "fence":
		if req.Fence == nil {
			return Fence{Until: s.fence.until()}, nil
		}
		return *req.Fence, s.fence.set(*req.Fence)
	case "stats":
		return s.runtime.Stats(ctx, req.ID)
	}
	return nil, s.act(ctx, req)
}

func (s *server) list(ctx context.Context) ([]container.Status, error) {
	all, err := s.runtime.List(ctx)
	for i := range all {
		all[i] = s.fence.mark(all[i])
	}
	return all, err
}

// act performs the requests that have no result.
func (s *server) act(ctx context.Context, req request) error {
	switch req.Op {
	case "signal":
		return s.runtime.Signal(ctx, req.ID, syscall.Signal(req.Signal))
	case "kill":
		return s.runtime.Kill(ctx, req.ID)
	case "remove":
		defer s.fence.forget(req.ID)
		return s.runtime.Remove(ctx, req.ID)
	case "pause":
		return s.runtime.Pause(ctx, req.ID)
	case "resume":
		return s.runtime.Resume(ctx, req.ID)
	}
	return holdfast.Errorf(holdfast.ErrUnsupported, "the supervisor does not support request %q: it may be older than its client", req.Op)
}

var errNoArgument = holdfast.Errorf(holdfast.ErrInvalid, "the request lacks its argument")

// watch streams statuses until the client disconnects.
func (s *server) watch(ctx context.Context, w *wire) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	changes, err := s.runtime.Watch(ctx)
	if err != nil {
		return w.write(reply{Err: holdfast.NewWireError(err)})
	}
	go func() {
		defer cancel()
		_, _ = w.conn.Read(make([]byte, 1)) // the client sends nothing more, so this returns on disconnect
	}()
	for status := range changes {
		text, err := json.Marshal(s.fence.mark(status))
		if err != nil {
			return err
		}
		if err := w.write(reply{Result: text}); err != nil {
			return errDone
		}
	}
	return errDone
}
