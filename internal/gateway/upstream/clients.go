package upstream

import (
	"hash/maphash"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast/holdfast/internal/gateway/proxyproto"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// DefaultClientConns is the default limit of open connections per client. It is far more than the
// users behind one carrier NAT address need, and one hundredth of the gateway's descriptor limit.
const DefaultClientConns = 10000

// Clients limits the open connections and flows per client, over all listeners or over those of one
// service. A client is an IPv4 address or an IPv6 /64 (holdfast.Subscriber). A nil *Clients has no
// limit. Safe for concurrent use.
type Clients struct {
	limit      atomic.Int32
	proxies    proxyproto.Proxies
	trusted    atomic.Pointer[proxyproto.Proxies] // HTTP proxies: not limited, but counted, because the list can change
	onTooMany  func(client netip.Addr)
	now        func() time.Time
	refused    atomic.Uint64
	lastReport atomic.Int64 // when onTooMany was last called, in Unix nanoseconds
	seed       maphash.Seed
	shards     [64]clientShard
}

// clientShard holds a subset of the clients, which reduces lock contention between event loops.
type clientShard struct {
	mu   sync.Mutex
	open map[clientKey]int32
	_    [48]byte // shards do not share a cache line
}

type clientKey [16]byte

// newClients returns Clients with opt's limit, or nil if there is no limit.
func newClients(opt *Options) *Clients {
	if opt.ClientConns < 0 {
		return nil
	}
	c := &Clients{proxies: opt.Proxies, onTooMany: opt.OnTooMany, now: opt.Now, seed: maphash.MakeSeed()}
	c.setLimit(opt.ClientConns)
	for i := range c.shards {
		c.shards[i].open = map[clientKey]int32{}
	}
	return c
}

func (c *Clients) setLimit(limit int) { c.limit.Store(int32(min(limit, 1<<30))) }

// Enter counts a connection from client, whose address may come from a trusted proxy. If the client
// has reached its limit, Enter counts a refusal and reports false; the caller must close the
// connection. The proxies' own addresses are exempt. Every successful Enter must be paired with
// Leave.
func (c *Clients) Enter(client netip.Addr) bool {
	if c.exempt(client) {
		return true
	}
	if c.add(client, c.limit.Load()) {
		return true
	}
	if trusted := c.trusted.Load(); trusted != nil && trusted.Has(client) {
		c.Resume(client)
		return true
	}
	c.refused.Add(1)
	c.report(client)
	return false
}

// Resume counts a connection that the previous gateway admitted. It ignores the limit.
func (c *Clients) Resume(client netip.Addr) {
	if !c.exempt(client) {
		c.add(client, 1<<31-1)
	}
}

// Leave releases a connection counted by Enter or Resume.
func (c *Clients) Leave(client netip.Addr) {
	if c.exempt(client) {
		return
	}
	key, s := c.of(client)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.open[key] <= 1 {
		delete(s.open, key)
		return
	}
	s.open[key]--
}

// Refused returns how many connections exceeded the limit.
func (c *Clients) Refused() uint64 {
	if c == nil {
		return 0
	}
	return c.refused.Load()
}

func (c *Clients) exempt(client netip.Addr) bool {
	return c == nil || !client.IsValid() || c.proxies.Has(client)
}

func (c *Clients) add(client netip.Addr, limit int32) bool {
	key, s := c.of(client)
	s.mu.Lock()
	defer s.mu.Unlock()
	n := s.open[key]
	if n >= limit {
		return false
	}
	s.open[key] = n + 1
	return true
}

func (c *Clients) of(client netip.Addr) (clientKey, *clientShard) {
	key := clientKey(holdfast.Subscriber(client).As16())
	return key, &c.shards[maphash.Bytes(c.seed, key[:])%uint64(len(c.shards))]
}

// reportInterval is the minimum time between calls to Options.OnTooMany.
const reportInterval = time.Minute

func (c *Clients) report(client netip.Addr) {
	if c.onTooMany == nil {
		return
	}
	now, last := c.now().UnixNano(), c.lastReport.Load()
	if (last == 0 || now-last >= int64(reportInterval)) && c.lastReport.CompareAndSwap(last, now) {
		c.onTooMany(client)
	}
}
