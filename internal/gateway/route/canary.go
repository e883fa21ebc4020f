package route

import (
	"cmp"
	"fmt"
	"hash/fnv"
	"net/netip"
	"slices"
	"strings"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/gateway/message"
)

// Canary is a release that serves a part of a route's clients.
type Canary struct {
	Release int
	Backend *Backend
	holdfast.Canary
}

// split gives r a Canary while one runs that has a ready replica, as the stable release has: the endpoints of r's backend
// are divided.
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
	r.Canary, r.Whole = &Canary{Release: to, Backend: &be, Canary: *c}, true
	b.table.Backends = append(b.table.Backends, &be)
}

const never = "never"

// Takes reports whether r is the canary's: by its header or cookie, else by the client's address, so that one client sees one
// release. A nil Canary takes none.
func (c *Canary) Takes(r *message.Request) bool {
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

// share returns a number below 100 for client: evenly spread, another for another release, so that not always the same
// clients come first. Of IPv6 the /64 counts.
func share(client netip.Addr, release int) int {
	h := fnv.New64a()
	fmt.Fprintf(h, "%d %s", release, holdfast.Subscriber(client))
	sum := h.Sum64()
	sum ^= sum >> 33
	sum *= 0xff51afd7ed558ccd // mixed once more: of short texts the sum's bits are not even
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
		ways = append(ways, fmt.Sprintf("%d of 100 clients by address", c.Percent))
	}
	return fmt.Sprintf("release %d as a canary: %s", c.Release, cmp.Or(strings.Join(ways, ", "), "nobody"))
}
