package agent

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/sys/pause"
)

// pool keeps prewarmed sandboxes with prepared networks, so that a start finds one ready. It grows
// and shrinks with the rate of starts.
type pool struct {
	runtime container.Runtime
	network Network
	log     *slog.Logger
	min     int
	max     int

	mu    sync.Mutex
	warm  []container.Sandbox
	taken []time.Time // recent takes, oldest first
	wake  chan struct{}
}

func newPool(runtime container.Runtime, network Network, log *slog.Logger, minimum, maximum int) *pool {
	return &pool{runtime: runtime, network: network, log: log, min: minimum, max: maximum, wake: make(chan struct{}, 1)}
}

// adopt adds existing sandboxes to the pool.
func (p *pool) adopt(sandboxes []container.Sandbox) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.warm = append(p.warm, sandboxes...)
}

// take returns a sandbox with opt. If the sandbox has its own network, that is prepared.
func (p *pool) take(ctx context.Context, opt container.SandboxOptions) (container.Sandbox, error) {
	if opt == (container.SandboxOptions{}) {
		if sandbox, ok := p.pop(); ok {
			return sandbox, nil
		}
	}
	return p.prewarm(ctx, opt)
}

func (p *pool) pop() (container.Sandbox, bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	defer p.signal()
	p.taken = append(p.taken, time.Now())
	if len(p.warm) == 0 {
		return container.Sandbox{}, false
	}
	sandbox := p.warm[0]
	p.warm = p.warm[1:]
	return sandbox, true
}

func (p *pool) prewarm(ctx context.Context, opt container.SandboxOptions) (container.Sandbox, error) {
	sandbox, err := p.runtime.Prewarm(ctx, opt)
	if err != nil {
		return container.Sandbox{}, err
	}
	if opt.HostNet || opt.NetOf != "" {
		return sandbox, nil
	}
	if err := p.network.Prepare(ctx, sandbox.ID, sandbox.NetNS); err != nil {
		p.discard(sandbox.ID)
		return container.Sandbox{}, fmt.Errorf("prepare network: %w", err)
	}
	return sandbox, nil
}

// discard removes a sandbox that will not be used.
func (p *pool) discard(id string) {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	if err := p.network.Release(ctx, id); err != nil {
		p.log.Warn("release network of sandbox", "sandbox", id, "err", err)
	}
	if err := p.runtime.Remove(ctx, id); err != nil {
		p.log.Warn("remove sandbox", "sandbox", id, "err", err)
	}
}

func (p *pool) signal() {
	select {
	case p.wake <- struct{}{}:
	default:
	}
}

// run keeps the pool filled until ctx ends.
func (p *pool) run(ctx context.Context) error {
	retry := time.Duration(0)
	for ctx.Err() == nil {
		if !p.wants() {
			if spare, ok := p.spare(); ok {
				p.discard(spare.ID)
			} else {
				p.idle(ctx)
			}
			continue
		}
		sandbox, err := p.prewarm(ctx, container.SandboxOptions{})
		if err != nil {
			if ctx.Err() != nil {
				break
			}
			p.log.Warn("fill pool", "err", err)
			retry = min(max(2*retry, 100*time.Millisecond), 10*time.Second)
			pause.For(ctx, retry) //nolint:errcheck // the loop asks ctx
			continue
		}
		retry = 0
		p.adopt([]container.Sandbox{sandbox})
	}
	return context.Cause(ctx)
}

// demandWindow is how far back takes count towards the size of the pool.
const demandWindow = 10 * time.Second

// wants reports whether the pool needs another sandbox.
func (p *pool) wants() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.warm) < p.sizeLocked()
}

// sizeLocked returns the pool's current target size.
func (p *pool) sizeLocked() int {
	for len(p.taken) > 0 && time.Since(p.taken[0]) > demandWindow {
		p.taken = p.taken[1:]
	}
	return min(max(p.min, len(p.taken)), p.max)
}

// spare removes and returns a surplus sandbox, if there were no recent starts.
func (p *pool) spare() (container.Sandbox, bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	last := len(p.warm) - 1
	if len(p.warm) <= p.sizeLocked() || len(p.taken) > 0 {
		return container.Sandbox{}, false
	}
	spare := p.warm[last]
	p.warm = p.warm[:last]
	return spare, true
}

// idle waits until a sandbox is taken or the demand window has passed.
func (p *pool) idle(ctx context.Context) {
	p.mu.Lock()
	many := len(p.warm) > p.min
	p.mu.Unlock()
	var over <-chan time.Time
	if many {
		timer := time.NewTimer(demandWindow)
		defer timer.Stop()
		over = timer.C
	}
	select {
	case <-ctx.Done():
	case <-p.wake:
	case <-over:
	}
}
