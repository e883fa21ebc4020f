// Package warnings tracks what a running agent has to do without, such as an address that another
// program has.
package warnings

import (
	"cmp"
	"context"
	"log/slog"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/api"
)

// retryEvery is how often KeepServing tries to listen again.
const retryEvery = time.Second

// Set holds a node's current warnings by key. The zero value is empty. It is safe for concurrent
// use.
type Set struct {
	problems sync.Map // api.Problem by key
}

// Store adds or replaces the warning for key.
func (s *Set) Store(key string, p api.Problem) { s.problems.Store(key, p) }

// Delete removes the warning for key, if there is one.
func (s *Set) Delete(key string) { s.problems.Delete(key) }

// All returns the warnings, sorted by their text.
func (s *Set) All() (all []api.Problem) {
	s.problems.Range(func(_, p any) bool {
		all = append(all, p.(api.Problem))
		return true
	})
	slices.SortFunc(all, func(a, b api.Problem) int { return cmp.Compare(a.What, b.What) })
	return all
}

// KeepServing serves the listener that listen returns, until ctx is done. While listening or
// serving fails, it retries and keeps the warning without in s. It logs each outage once.
func (s *Set) KeepServing(ctx context.Context, log *slog.Logger, without api.Problem, listen func() (net.Listener, error), serve func(net.Listener) error) error {
	for {
		l, err := listen()
		if err == nil {
			s.Delete(without.What)
			err = serve(l)
		}
		if err != nil && ctx.Err() == nil {
			now := without
			now.What += ": " + err.Error()
			if _, told := s.problems.Swap(without.What, now); !told {
				log.Error(now.What, "advice", now.Advice)
			}
		}
		if err := pause.For(ctx, retryEvery); err != nil {
			return err
		}
	}
}
