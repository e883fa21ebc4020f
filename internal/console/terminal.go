package console

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"

	"github.com/coder/websocket"

	"github.com/holdfast/holdfast/pkg/api"
)

// A terminal is a WebSocket. Binary messages carry the shell's input and output. The browser's text messages are terminalControl
// values. The console sends one text message, its last, which says why the shell ended.

// terminalControl sets the terminal's size, or acknowledges that one message of output was displayed. The first one also has Token
// and Replica.
type terminalControl struct {
	Token, Replica string
	Rows, Cols     uint16
	Ack            bool
}

const (
	maxPaste = 1 << 20 // bytes
	// window is the number of unacknowledged output messages. Without it, ctrl-c would not stop a flood that the browser has buffered.
	window = 32
)

func (c *Console) terminal(w http.ResponseWriter, r *http.Request) {
	var hello terminalControl
	conn := accept(w, r, &hello)
	if conn == nil {
		return
	}
	defer conn.Close(websocket.StatusNormalClosure, "")
	outcome := notLoggedIn.Detail
	c.logins.during(r.Context(), hello.Token, func(ctx context.Context) {
		switch code, err := c.runShell(ctx, conn, hello); {
		case errors.Is(err, api.ErrNoProgram):
			outcome = "this image has no shell (sh): run another program with `holdfast exec`"
		case err != nil:
			outcome = err.Error()
		default:
			outcome = fmt.Sprint("the shell exited with code ", code)
		}
	})
	_ = conn.Write(r.Context(), websocket.MessageText, []byte(outcome))
}

// runShell connects conn to a new shell in a replica until either ends, and returns the shell's exit code.
func (c *Console) runShell(ctx context.Context, conn *websocket.Conn, hello terminalControl) (int, error) {
	shell, err := c.cfg.Client.Exec(ctx, hello.Replica, api.ExecSpec{
		Args: []string{"sh", "-c", "command -v bash >/dev/null && exec bash; exec sh"},
		Env:  []string{"TERM=xterm-256color"}, TTY: true, Rows: hello.Rows, Cols: hello.Cols,
	})
	if err != nil {
		return 0, err
	}
	conn.SetReadLimit(maxPaste)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	context.AfterFunc(ctx, func() { shell.Close() })
	unacked := make(chan struct{}, window)
	go func() {
		defer cancel()
		forwardInput(context.WithoutCancel(ctx), conn, shell, unacked) // cancelling a read would close conn before its last message
	}()
	for buf := make([]byte, 16<<10); ; {
		n, err := shell.Stdout().Read(buf)
		if n == 0 && err != nil {
			return shell.Wait()
		}
		select {
		case unacked <- struct{}{}:
		case <-ctx.Done():
			return 0, ctx.Err()
		}
		if err := conn.Write(ctx, websocket.MessageBinary, buf[:n]); err != nil {
			return 0, err
		}
	}
}

// forwardInput handles the browser's messages until conn closes. Input is queued, because a shell may not read it until its output
// is acknowledged. A browser that overflows the queue is disconnected.
func forwardInput(ctx context.Context, conn *websocket.Conn, shell api.Exec, unacked chan struct{}) {
	input := make(chan []byte, 1024)
	defer close(input)
	go func() {
		for data := range input {
			_, _ = shell.Stdin().Write(data) // Wait reports a lost connection
		}
	}()
	for {
		kind, data, err := conn.Read(ctx)
		var control terminalControl
		switch {
		case err != nil || len(input) == cap(input):
			return
		case kind == websocket.MessageBinary:
			input <- data
		case json.Unmarshal(data, &control) != nil:
			return
		case !control.Ack:
			_ = shell.Resize(control.Rows, control.Cols)
		case len(unacked) > 0:
			<-unacked
		}
	}
}
