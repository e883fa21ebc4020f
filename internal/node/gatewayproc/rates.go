package gatewayproc

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"time"

	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/gateway"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/pause"
)

// RateSharer makes rate limits hold, approximately, for all gateways of a cluster together. The agent reads what its
// gateway let through and sends it to every other node, whose agent passes it to the gateway there. Reports are lines
// of JSON. One that cannot be delivered at once is dropped, because the next one follows shortly.
type RateSharer struct {
	NodeID  string
	State   *store.Store // only Run needs it
	Gateway *Client
	Dialer  *cluster.Dialer
	Log     *slog.Logger
}

const (
	// takenPath is where the gateway tells (GET) and hears (POST) what was let through.
	takenPath = "/taken"
	// RateStream carries it from node to node.
	RateStream = "taken"
	// takenTime bounds how long a line may take to be sent, and is how long a node is left alone that could not be told.
	takenTime = 2 * time.Second
	// takenIdle is for how long a stream stays with nothing to tell.
	takenIdle = time.Minute
)

func serveTaken(gw *gateway.Gateway) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/x-ndjson")
		out, flush := json.NewEncoder(w), http.NewResponseController(w)
		gw.WatchTaken(r.Context(), func(t gateway.Taken) bool {
			return out.Encode(t) == nil && flush.Flush() == nil
		})
	}
}

// receiveTaken takes the lines of another node until that ends, or another gateway has taken over here.
func receiveTaken(gw *gateway.Gateway) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		body := http.NewResponseController(w)
		defer context.AfterFunc(gw.Leaving(), func() {
			body.SetReadDeadline(time.Now()) //nolint:errcheck // the read tells
		})()
		for in := lines(r.Body); in.Scan(); {
			t, err := gateway.ParseTaken(in.Bytes())
			if err != nil {
				http.Error(w, err.Error(), http.StatusBadRequest)
				return
			}
			gw.Take(t)
		}
	}
}

// Run tells all other nodes what this node's gateway lets through, until ctx ends.
func (s RateSharer) Run(ctx context.Context) error {
	for said := false; ; {
		switch err := s.sendAll(ctx); {
		case !errors.Is(err, errNoRateReports):
			if said = false; err != nil && ctx.Err() == nil {
				s.Log.Debug("share limits of rates", "err", err)
			}
		case !said:
			said = true
			s.Log.Warn("limits of rates hold for this node alone until its gateway is replaced", "err", err)
		}
		if pause.For(ctx, time.Second) != nil { // the next gateway is about to be started
			return nil
		}
	}
}

// errNoRateReports tells of a gateway of another build.
var errNoRateReports = errors.New("the gateway does not tell what it lets through")

// sendAll is Run until the gateway ends, or another takes over.
func (s RateSharer) sendAll(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://gateway"+takenPath, nil)
	if err != nil {
		return fmt.Errorf("make request: %w", err)
	}
	resp, err := s.Gateway.streaming().Do(req)
	if err != nil {
		return fmt.Errorf("read what the gateway lets through: %w", err)
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("%w: %s", errNoRateReports, resp.Status)
	}
	told := map[string]chan []byte{}
	in := lines(resp.Body)
	for in.Scan() {
		line := append(bytes.Clone(in.Bytes()), '\n')
		snap := s.State.Snapshot()
		for node := range snap.Nodes.All("") {
			if node == s.NodeID || snap.Standing(node).Dead() {
				continue
			}
			if told[node] == nil {
				told[node] = make(chan []byte, 1)
				go s.sendTo(ctx, node, told[node])
			}
			select {
			case told[node] <- line:
			default:
			}
		}
	}
	return in.Err()
}

// sendTo sends lines to a node until ctx ends.
func (s RateSharer) sendTo(ctx context.Context, node string, lines <-chan []byte) {
	var conn net.Conn
	hangUp := func() {
		if conn != nil {
			conn.Close()
			conn = nil
		}
	}
	defer hangUp()
	for failed := (time.Time{}); ; {
		select {
		case <-ctx.Done():
			return
		case <-time.After(takenIdle):
			hangUp()
		case line := <-lines:
			var err error
			if conn == nil && time.Since(failed) < takenTime {
				continue
			}
			if conn == nil {
				conn, err = s.Dialer.Dial(ctx, node, RateStream)
			}
			if err == nil {
				conn.SetWriteDeadline(time.Now().Add(takenTime)) //nolint:errcheck // the write tells
				_, err = conn.Write(line)
			}
			if err != nil {
				s.Log.Debug("tell another gateway what was let through", "node", node, "err", err)
				hangUp()
				failed = time.Now()
			}
		}
	}
}

// Serve leads what another node's gateway let through to this node's.
func (s RateSharer) Serve(ctx context.Context, conn *cluster.Conn) {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://gateway"+takenPath, conn)
	if err != nil {
		return
	}
	resp, err := s.Gateway.streaming().Do(req)
	if err != nil {
		s.Log.Debug("lead a stream to the gateway", "peer", conn.Peer.String(), "err", err)
		return
	}
	resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		s.Log.Debug("lead a stream to the gateway", "peer", conn.Peer.String(), "status", resp.Status)
	}
}

// lines reads reports of gateways.
func lines(from io.Reader) *bufio.Scanner {
	in := bufio.NewScanner(from)
	in.Buffer(nil, gateway.TakenBytes)
	return in
}
