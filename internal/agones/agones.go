// Package agones lets game servers that were written for Agones (https://agones.dev) run unchanged.
//
// Each such server has a sidecar: a process in its container that serves Agones' SDK protocol on localhost. It outlives restarts of
// the agent, because the SDKs do not reopen their streams. The agent connects to the sidecar, sends it a View whenever the
// allocation changes, and receives a Report whenever the server changes its state. This package has the agent's side, and package
// sidecar the other. Package sdkpb has the protocol's messages.
//
// It may import package holdfast, internal/sys and libraries.
package agones

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"
	"unicode"

	"golang.org/x/time/rate"

	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

const (
	// Command is the subcommand of the binary that starts the sidecar. Its arguments are RunVerb and the server's command line.
	Command = "agones-sdk"
	// RunVerb is the first argument of Command.
	RunVerb = "run"
	// Socket is the abstract Unix socket at which the agent reaches the sidecar, in the container's network namespace. Both send
	// lines of JSON.
	Socket = "@holdfast-agones"
	// GRPCPort and HTTPPort are the ports of the SDK protocol, on the container's loopback addresses.
	GRPCPort, HTTPPort = "9357", "9358"
)

// Env is what Agones sets in a game server's environment.
var Env = []string{"AGONES_SDK_GRPC_PORT=" + GRPCPort, "AGONES_SDK_HTTP_PORT=" + HTTPPort}

// View is what the cluster knows about a game server.
type View struct {
	Replica holdfast.Replica `json:"replica"`
	Fleet   holdfast.Fleet   `json:"fleet"`
	Address string           `json:"address"`
	Ports   []holdfast.Port  `json:"ports"`
	// Reserved is set once the cluster has recorded that the server is reserved.
	Reserved bool `json:"reserved,omitempty"`
	// Allocations are those that hold or share the server, oldest first.
	Allocations []*holdfast.Allocation `json:"allocations"`
}

// Report is a sidecar's message to the agent.
type Report struct {
	Status    holdfast.GameStatus `json:"status"`
	Unhealthy string              `json:"unhealthy,omitempty"` // why the server must be replaced
}

// check refuses what a sidecar never sends. Reports are shown on terminals.
func (r *Report) check() error {
	states := []holdfast.GameState{"", holdfast.GameReady, holdfast.GameReserved, holdfast.GameAllocated, holdfast.GameShutdown}
	valid := slices.Contains(states, r.Status.State) && r.Status.Reuses >= 0 && len(r.Unhealthy) <= 200 && !strings.ContainsFunc(r.Unhealthy, unicode.IsControl) &&
		len(r.Status.Labels) <= holdfast.MaxGameLabels && len(r.Status.Counters) <= holdfast.MaxGameCounters
	for key, value := range r.Status.Labels {
		name, own := strings.CutPrefix(key, holdfast.SDKLabelPrefix)
		valid = valid && own && holdfast.GameLabelProblem(name, value) == ""
	}
	for name, c := range r.Status.Counters {
		valid = valid && holdfast.GameLabelProblem(name, "") == "" && 0 <= c.Count && c.Count <= c.Capacity
	}
	if !valid {
		return errors.New("malformed report")
	}
	return nil
}

// The server can impersonate its sidecar, so these limit what it can make the agent write to the store.
const (
	maxReport        = 32 << 10
	reportsPerSecond = 2
	reportBurst      = 20
)

// Relay connects the agent to one sidecar.
type Relay struct {
	// Dial connects to Socket.
	Dial func(context.Context) (net.Conn, error)
	// Views calls send with the current View and each later one, until ctx is done or send fails.
	Views func(ctx context.Context, send func(View) error) error
	// Patience is how long the sidecar may be unreachable before the server is reported as unhealthy.
	Patience time.Duration
}

// Run passes the sidecar's reports to report until ctx is done or the sidecar stays unreachable. It reconnects as necessary.
func (r Relay) Run(ctx context.Context, report func(Report)) {
	const firstRetry, lastRetry = time.Millisecond, time.Second
	limit := rate.NewLimiter(reportsPerSecond, reportBurst)
	for wait, waited := firstRetry, time.Duration(0); pause.For(ctx, wait) == nil; wait = min(wait+wait/4, lastRetry) {
		heard := false
		err := r.relay(ctx, func(next Report) {
			if heard = true; limit.Wait(ctx) == nil {
				report(next)
			}
		})
		if waited += wait; heard {
			wait, waited = firstRetry, 0
		} else if waited > r.Patience {
			report(Report{Unhealthy: fmt.Sprintf("the SDK server in its container does not respond: %v", err)})
			return
		}
	}
}

// relay serves one connection.
func (r Relay) relay(ctx context.Context, report func(Report)) error {
	conn, err := r.Dial(ctx)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	context.AfterFunc(ctx, func() { conn.Close() })
	go func() {
		defer cancel()
		_ = r.Views(ctx, func(v View) error { return json.NewEncoder(conn).Encode(v) }) // the reader sees the connection end
	}()
	lines := bufio.NewScanner(conn)
	for lines.Buffer(nil, maxReport); lines.Scan(); {
		var next Report
		if err := json.Unmarshal(lines.Bytes(), &next); err != nil {
			return err
		}
		if err := next.check(); err != nil {
			return err
		}
		report(next)
	}
	return lines.Err()
}
