package daemon

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"time"

	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/gateway"
	"github.com/holdfast/holdfast/internal/sys/pause"
)

// Limits of rates hold for all gateways of a cluster together, roughly: each tells the others what it let through, by way of
// the agents. The agent reads it from its gateway and sends it to every other node, whose agent leads it to the gateway there:
// lines of JSON all the way. A line that cannot be delivered now is left out, since the next one is due at once.

const (
	// takenPath is where the gateway tells (GET) and hears (POST) what was let through.
	takenPath = "/taken"
	// takenStream carries it from node to node.
	takenStream = "taken"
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

// shareRates tells all other nodes what this node's gateway lets through, until ctx ends.
func (d *process) shareRates(ctx context.Context) error {
	for said := false; ; {
		switch err := d.tellTaken(ctx); {
		case !errors.Is(err, errNoRateReports):
			if said = false; err != nil && ctx.Err() == nil {
				d.cfg.Log.Debug("share limits of rates", "err", err)
			}
		case !said:
			said = true
			d.cfg.Log.Warn("limits of rates hold for this node alone until its gateway is replaced", "err", err)
		}
		if pause.For(ctx, time.Second) != nil { // the next gateway is about to be started
			return nil
		}
	}
}

// errNoRateReports tells of a gateway of another build.
var errNoRateReports = errors.New("the gateway does not tell what it lets through")

// tellTaken is shareRates until the gateway ends, or another takes over.
func (d *process) tellTaken(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://gateway"+takenPath, nil)
	if err != nil {
		return fmt.Errorf("make request: %w", err)
	}
	resp, err := d.cluster.gatewayStream().Do(req)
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
		snap := d.state.Snapshot()
		for node := range snap.Nodes.All("") {
			if node == d.node.ID || snap.Standing(node).Dead() {
				continue
			}
			if told[node] == nil {
				told[node] = make(chan []byte, 1)
				go d.cluster.tellNode(ctx, node, told[node])
			}
			select {
			case told[node] <- line:
			default:
			}
		}
	}
	return in.Err()
}

// tellNode sends lines to a node until ctx ends.
func (b *Membership) tellNode(ctx context.Context, node string, lines <-chan []byte) {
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
				conn, err = b.dialer.Dial(ctx, node, takenStream)
			}
			if err == nil {
				conn.SetWriteDeadline(time.Now().Add(takenTime)) //nolint:errcheck // the write tells
				_, err = conn.Write(line)
			}
			if err != nil {
				b.cfg.Log.Debug("tell another gateway what was let through", "node", node, "err", err)
				hangUp()
				failed = time.Now()
			}
		}
	}
}

// serveTaken leads what another node's gateway let through to this node's.
func (b *Membership) serveTaken(ctx context.Context, conn *cluster.Conn) {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://gateway"+takenPath, conn)
	if err != nil {
		return
	}
	resp, err := b.gatewayStream().Do(req)
	if err != nil {
		b.cfg.Log.Debug("lead a stream to the gateway", "peer", conn.Peer.String(), "err", err)
		return
	}
	resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		b.cfg.Log.Debug("lead a stream to the gateway", "peer", conn.Peer.String(), "status", resp.Status)
	}
}

// gatewayStream is a client of this node's gateway for what goes on as long as that does.
func (b *Membership) gatewayStream() *http.Client {
	return &http.Client{Transport: UnixTransport(b.cfg.Home().Socket())}
}

// lines reads reports of gateways.
func lines(from io.Reader) *bufio.Scanner {
	in := bufio.NewScanner(from)
	in.Buffer(nil, gateway.TakenBytes)
	return in
}
