// Package lease connects the node's heartbeat to the cluster and to the supervisor's fence, and
// keeps the node's lease alive across a restart of the agent.
package lease

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"sync"
	"time"

	"github.com/holdfast/holdfast/internal/agent/heartbeat"
	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/container/supervisor"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/store/stateview"
	"github.com/holdfast/holdfast/internal/sys/durable"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Config identifies the node's lease.
type Config struct {
	NodeID    string
	EpochFile string // holds the lease's epoch for the next agent of this boot
	Dialer    *cluster.Dialer
	Log       *slog.Logger
}

// Stream carries a node's heartbeats to a member, and the acknowledgements back.
const Stream = "heartbeat"

// Dial opens a heartbeat stream to a member.
func (cfg Config) Dial(ctx context.Context, member string) (net.Conn, error) {
	return cfg.Dialer.Dial(ctx, member, Stream)
}

// SaveEpoch saves the lease's epoch and witnesses for Resume.
func (cfg Config) SaveEpoch(st *holdfast.NodeStatus) error {
	text, err := json.Marshal(st)
	if err != nil {
		return fmt.Errorf("encode epoch: %w", err)
	}
	return durable.Write(cfg.EpochFile, text)
}

// Resume renews the lease that a crashed agent left behind, until stop is called. The regular
// heartbeat needs the cluster state, which may take an election to open, and the lease is shorter
// than that.
//
// A lease is resumed only once. An agent that never gets further does not manage its node, so other
// nodes must take over.
//
// If there is no lease to resume, Resume returns a nil stop and does not call openFence.
func (cfg Config) Resume(ctx context.Context, openFence func() (heartbeat.Fence, error)) (stop func() error, _ error) {
	text, err := os.ReadFile(cfg.EpochFile)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	var last holdfast.NodeStatus
	if err = errors.Join(err, os.Remove(cfg.EpochFile)); err == nil {
		err = json.Unmarshal(text, &last)
	}
	if err != nil {
		return nil, fmt.Errorf("read the previous agent's epoch: %w", err)
	}
	f, err := openFence()
	if err != nil {
		return nil, err
	}
	records := []any{&last}
	for _, member := range last.Witnesses {
		if member != cfg.NodeID {
			records = append(records, &holdfast.NodeStatus{Node: member, Role: holdfast.RoleMember})
		}
	}
	sender := heartbeat.New(heartbeat.Config{
		Node: cfg.NodeID, Store: stateview.Static{Snap: store.NewSnapshot(0, records...)}, Fence: forwardOnly{f},
		Dial: cfg.Dial, Now: supervisor.Boottime, Log: cfg.Log,
	})
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), heartbeat.RestartLease)
	ended := make(chan error, 1)
	go func() { ended <- sender.Run(ctx) }()
	return sync.OnceValue(func() error { cancel(); return <-ended }), nil
}

// forwardOnly is a fence that never moves back, because the previous agent may have left a longer
// lease.
type forwardOnly struct{ heartbeat.Fence }

func (f forwardOnly) Move(ctx context.Context, until time.Duration) error {
	stands, err := f.Stands(ctx)
	if err != nil || stands == 0 || until != 0 && until <= stands {
		return err
	}
	return f.Fence.Move(ctx, until)
}

// Fence implements heartbeat.Fence with the supervisor's fence.
type Fence struct{ Supervisor *supervisor.Client }

// Stands returns the fence's deadline.
func (f Fence) Stands(ctx context.Context) (time.Duration, error) {
	at, err := f.Supervisor.Fence(ctx)
	return at.Until, err
}

// Move sets the fence's deadline.
func (f Fence) Move(ctx context.Context, until time.Duration) error {
	return f.Supervisor.MoveFence(ctx, supervisor.Fence{Until: until})
}
