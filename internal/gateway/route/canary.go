package route

import (
	"cmp"
	"fmt"
	"hash/fnv"
	"net/netip"
	"slices"
	"strings"

	"github.com/holdfast/holdfast/internal/gateway/message"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Canary is a release that serves a fraction of a route's clients.
type Canary struct {
	Release int
	Backend *Backend
	holdfast.Canary
}

// split divides r's endpoints between the stable backend and a Canary. It does so only during a
// canary rollout in which both releases have a ready replica.
func (b *builder) split(svc *holdfast.Service, r *Route) {
	c := svc.Rollout.Canary
	if c == nil || svc.Rollout.Phase != holdfast.Rolling {
		return
	}
	to := svc.Rollout.To
	of := func(e Endpoint) bool { return e.Release == to }
	canary := slices.DeleteFunc(slices.Clone(r.Backend.Endpoints), func(e Endpoint) bool { return !of(e) })
	if len(canary) == 0 || len(canary) == len(r.Backend.Endpoints) {
		return
	}
	be := *r.Backend
	be.Key, be.Endpoints = r.Backend.Key+" canary", canary
	r.Backend.Endpoints = slices.DeleteFunc(r.Backend.Endpoints, of)
	r.Canary, r.NeedsRequest = &Canary{Release: to, Backend: &be, Canary: *c}, true
	b.table.Backends = append(b.table.Backends, &be)
}

const never = "never"

// Selects reports whether r goes to the canary. The header or cookie decides if present, and
// otherwise the client's address, so that one client sees one release. A nil Canary selects
// nothing.
func (c *Canary) Selects(r *message.Request) bool {
	if c == nil {
		return false
	}
	if c.Header != "" {
		if v := r.Header.Get(c.Header); v != "" {
			return v != never
		}
	}
	if c.Cookie != "" {
		if v := r.Cookie(c.Cookie); v != "" {
			return v != never
		}
	}
	return share(r.Client, c.Release) < c.Percent
}

// share hashes client to a uniformly distributed number below 100. The hash includes the release,
// so different clients go first in each rollout. IPv6 clients are grouped by /64.
func share(client netip.Addr, release int) int {
	h := fnv.New64a()
	fmt.Fprintf(h, "%d %s", release, holdfast.Subscriber(client))
	sum := h.Sum64()
	sum ^= sum >> 33
	sum *= 0xff51afd7ed558ccd // FNV mixes short inputs poorly
	sum ^= sum >> 33
	return int(sum % 100)
}

func (c *Canary) String() string {
	var ways []string
	if c.Header != "" {
		ways = append(ways, "header "+c.Header)
	}
	if c.Cookie != "" {
		ways = append(ways, "cookie "+c.Cookie)
	}
	if c.Percent > 0 {
		ways = append(ways, fmt.Sprintf("%d%% of clients by address", c.Percent))
	}
	return fmt.Sprintf("release %d as a canary: %s", c.Release, cmp.Or(strings.Join(ways, ", "), "nobody"))
}
