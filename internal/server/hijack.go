package server

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"

	"github.com/danielgtaylor/huma/v2"
	"github.com/danielgtaylor/huma/v2/adapters/humago"
)

// upgraded answers 101 and hands the connection to serve, which owns it until it returns. onFail is called when the
// connection cannot be taken over.
func upgraded(protocol string, serve func(conn net.Conn, r io.Reader), onFail func()) *huma.StreamResponse {
	return &huma.StreamResponse{Body: func(hctx huma.Context) {
		_, w := humago.Unwrap(hctx)
		conn, rw, err := http.NewResponseController(w).Hijack()
		if err != nil {
			onFail()
			writeProblem(w, fmt.Errorf("take over the connection: %w", err))
			return
		}
		defer conn.Close()
		// The agent that stops cuts its connections; the processes behind them go on.
		stop := context.AfterFunc(hctx.Context(), func() { _ = conn.Close() })
		defer stop()
		if _, err := fmt.Fprintf(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: %s\r\n\r\n", protocol); err != nil {
			onFail()
			return
		}
		serve(conn, unread(rw.Reader, conn))
	}}
}

// unread reads what was read ahead and then the connection itself: net/http's reader would take a half-close for the
// end of the request and cancel its context.
func unread(ahead *bufio.Reader, conn net.Conn) io.Reader {
	b, err := ahead.Peek(ahead.Buffered())
	if err != nil {
		return conn // Peek of what is buffered does not fail
	}
	return io.MultiReader(bytes.NewReader(bytes.Clone(b)), conn)
}
