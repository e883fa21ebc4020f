package gateway

import (
	"fmt"
	"log/slog"
	"path/filepath"
	"slices"
	"strings"

	"github.com/holdfast/holdfast/internal/gateway/route"
	"github.com/holdfast/holdfast/internal/gateway/static"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// sites keeps the static sites of replicas open across routing tables. Used by one goroutine.
type sites struct {
	dir   string
	log   *slog.Logger
	cache *static.Cache
	open  map[string]*static.Site // by replica
}

func newSites(dir string, log *slog.Logger) sites {
	return sites{dir: dir, log: log, cache: static.NewCache(), open: map[string]*static.Site{}}
}

// attach sets the Site of t's static endpoints. t must not be in use yet. An endpoint whose files
// cannot be opened is removed, so its service has no replica on this node until the next table.
func (s *sites) attach(t *route.Table) {
	for _, b := range t.Backends {
		if !b.Static {
			continue
		}
		b.Endpoints = slices.DeleteFunc(b.Endpoints, func(e route.Endpoint) bool {
			return !e.Addr.IsValid() && s.siteOf(t, e.Replica) == nil
		})
		for i := range b.Endpoints {
			if e := &b.Endpoints[i]; !e.Addr.IsValid() {
				e.Site = s.open[e.Replica]
			}
		}
	}
}

func (s *sites) siteOf(t *route.Table, replica string) *static.Site {
	if found := s.open[replica]; found != nil {
		return found
	}
	i := slices.IndexFunc(t.Replicas, func(r route.Replica) bool { return r.ID == replica })
	opened, err := s.openSite(t.Replicas[i].Files)
	if err != nil {
		s.log.Error("open static site", "replica", replica, "err", err)
		return nil
	}
	s.open[replica] = opened
	return opened
}

func (s *sites) openSite(f *route.Files) (*static.Site, error) {
	_, digest, ok := strings.Cut(f.Image, "@sha256:")
	if !ok || strings.ContainsAny(digest, "/.") {
		return nil, holdfast.Errorf(holdfast.ErrInvalid, "image %s has no digest", f.Image)
	}
	opened, err := static.Open(filepath.Join(s.dir, digest), f.Spec, s.cache)
	if err != nil {
		return nil, fmt.Errorf("image %s: %w", f.Image, err)
	}
	return opened, nil
}

// closeStopped closes the sites of replicas that have stopped. No response is using them any more.
func (s *sites) closeStopped(t *route.Table) {
	live := map[string]bool{}
	for _, r := range t.Replicas {
		live[r.ID] = r.Phase != route.Ended
	}
	for replica, opened := range s.open {
		if !live[replica] {
			opened.Close()
			delete(s.open, replica)
		}
	}
}
