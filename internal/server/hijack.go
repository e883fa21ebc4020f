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

// upgraded responds with 101 and passes the connection to serve, which owns it until it returns. It calls onFail if the
// connection cannot be hijacked.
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
		// A stopping agent closes its connections; the processes behind them keep running.
		stop := context.AfterFunc(hctx.Context(), func() { _ = conn.Close() })
		defer stop()
		if _, err := fmt.Fprintf(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: %s\r\n\r\n", protocol); err != nil {
			onFail()
			return
		}
		serve(conn, bufferedReader(rw.Reader, conn))
	}}
}

// bufferedReader returns a reader for the buffered bytes followed by the connection. It bypasses net/http's reader, which would
// treat a half-close as the end of the request and cancel the context.
func bufferedReader(ahead *bufio.Reader, conn net.Conn) io.Reader {
	b, err := ahead.Peek(ahead.Buffered())
	if err != nil {
		return conn // peeking at buffered bytes cannot fail
	}
	return io.MultiReader(bytes.NewReader(bytes.Clone(b)), conn)
}
