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

// RateSharer makes rate limits hold, approximately, for all gateways of a cluster together. The
// agent reads what its gateway let through and sends it to every other node, whose agent passes it
// to the gateway there. Reports are lines of JSON. One that cannot be delivered at once is dropped,
// because the next one follows shortly.
type RateSharer struct {
	NodeID  string
	State   *store.Store // only Run needs it
	Gateway *Client
	Dialer  *cluster.Dialer
	Log     *slog.Logger
}

const (
	// ratePath is where the gateway streams its rate usage (GET) and receives that of other
	// gateways (POST).
	ratePath = "/rates"
	// RateStream carries rate usage between nodes.
	RateStream = "rates"
	// rateTimeout is the write timeout of a report, and the delay before a failed node is dialed
	// again.
	rateTimeout = 2 * time.Second
	// rateIdle is how long an idle stream stays open.
	rateIdle = time.Minute
)

func serveRateUsage(gw *gateway.Gateway) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/x-ndjson")
		out, flush := json.NewEncoder(w), http.NewResponseController(w)
		gw.WatchRateUsage(r.Context(), func(t gateway.RateUsage) bool {
			return out.Encode(t) == nil && flush.Flush() == nil
		})
	}
}

// receiveRateUsage applies another node's reports until the stream closes or a successor takes over
// this gateway.
func receiveRateUsage(gw *gateway.Gateway) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		body := http.NewResponseController(w)
		defer context.AfterFunc(gw.Leaving(), func() {
			body.SetReadDeadline(time.Now()) //nolint:errcheck // the read reports errors
		})()
		for in := lines(r.Body); in.Scan(); {
			t, err := gateway.ParseRateUsage(in.Bytes())
			if err != nil {
				http.Error(w, err.Error(), http.StatusBadRequest)
				return
			}
			gw.ApplyRateUsage(t)
		}
	}
}

// Run sends this gateway's rate usage to all other nodes, until ctx is done.
func (s RateSharer) Run(ctx context.Context) error {
	for said := false; ; {
		switch err := s.sendAll(ctx); {
		case !errors.Is(err, errNoRateReports):
			if said = false; err != nil && ctx.Err() == nil {
				s.Log.Debug("share rate limits", "err", err)
			}
		case !said:
			said = true
			s.Log.Warn("rate limits apply to this node only until its gateway is replaced", "err", err)
		}
		if pause.For(ctx, time.Second) != nil { // the next gateway is about to start
			return nil
		}
	}
}

// errNoRateReports means that the gateway is a build without rate reports.
var errNoRateReports = errors.New("the gateway does not report rate limit usage")

// sendAll forwards the gateway's reports until the gateway exits or is replaced.
func (s RateSharer) sendAll(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://gateway"+ratePath, nil)
	if err != nil {
		return fmt.Errorf("create request: %w", err)
	}
	resp, err := s.Gateway.streaming().Do(req)
	if err != nil {
		return fmt.Errorf("read the gateway's rate limit usage: %w", err)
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
			if node == s.NodeID || snap.NodeStatus(node).Dead() {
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

// sendTo sends lines to a node until ctx is done.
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
		case <-time.After(rateIdle):
			hangUp()
		case line := <-lines:
			var err error
			if conn == nil && time.Since(failed) < rateTimeout {
				continue
			}
			if conn == nil {
				conn, err = s.Dialer.Dial(ctx, node, RateStream)
			}
			if err == nil {
				conn.SetWriteDeadline(time.Now().Add(rateTimeout)) //nolint:errcheck // the write reports errors
				_, err = conn.Write(line)
			}
			if err != nil {
				s.Log.Debug("send rate limit usage to another gateway", "node", node, "err", err)
				hangUp()
				failed = time.Now()
			}
		}
	}
}

// Serve passes another node's RateStream to this node's gateway.
func (s RateSharer) Serve(ctx context.Context, conn *cluster.Conn) {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://gateway"+ratePath, conn)
	if err != nil {
		return
	}
	resp, err := s.Gateway.streaming().Do(req)
	if err != nil {
		s.Log.Debug("relay a stream to the gateway", "peer", conn.Peer.String(), "err", err)
		return
	}
	resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		s.Log.Debug("relay a stream to the gateway", "peer", conn.Peer.String(), "status", resp.Status)
	}
}

// lines returns a scanner of rate reports.
func lines(from io.Reader) *bufio.Scanner {
	in := bufio.NewScanner(from)
	in.Buffer(nil, gateway.MaxRateUsageBytes)
	return in
}
