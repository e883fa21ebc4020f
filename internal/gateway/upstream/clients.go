package upstream

import (
	"hash/maphash"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/gateway/proxyproto"
)

// DefaultClientConns is how many connections of one client may be open: far more than people behind one address of a
// carrier have, and a hundredth of the files that the gateway may open.
const DefaultClientConns = 10000

// Clients bounds how many connections and flows each client has open, over all listeners or over those of a service. A client is an address;
// of IPv6 the /64 (holdfast.Subscriber). A nil Clients lets everybody in. Safe for concurrent use.
type Clients struct {
	most    atomic.Int32
	proxies proxyproto.Proxies
	tell    func(client netip.Addr)
	now     func() time.Time
	refused atomic.Uint64
	told    atomic.Int64 // when tell was last called, in Unix nanoseconds
	seed    maphash.Seed
	shards  [64]clientShard
}

// clientShard is a part of all clients, so that event loops seldom wait for each other.
type clientShard struct {
	mu   sync.Mutex
	open map[clientKey]int32
	_    [48]byte // shards do not share a cache line
}

type clientKey [16]byte

// newClients returns Clients with opt's bound, or nil when there is none.
func newClients(opt *Options) *Clients {
	if opt.ClientConns < 0 {
		return nil
	}
	c := &Clients{proxies: opt.Proxies, tell: opt.OnTooMany, now: opt.Now, seed: maphash.MakeSeed()}
	c.bound(opt.ClientConns)
	for i := range c.shards {
		c.shards[i].open = map[clientKey]int32{}
	}
	return c
}

func (c *Clients) bound(most int) { c.most.Store(int32(min(most, 1<<30))) }

// Enter counts a connection of client's, whom a trusted proxy may have named. It reports false, and counts a refusal, when
// the client has as many as it may: the connection is to be closed at once. Connections of the proxies' own are not counted.
// Every connection that entered must Leave.
func (c *Clients) Enter(client netip.Addr) bool {
	if c.exempt(client) {
		return true
	}
	if c.add(client, c.most.Load()) {
		return true
	}
	c.refused.Add(1)
	c.complain(client)
	return false
}

// Resume counts a connection that a former gateway has let in, whatever the bound.
func (c *Clients) Resume(client netip.Addr) {
	if !c.exempt(client) {
		c.add(client, 1<<31-1)
	}
}

// Leave ends a connection that entered.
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

// Refused returns how many connections were over the bound.
func (c *Clients) Refused() uint64 {
	if c == nil {
		return 0
	}
	return c.refused.Load()
}

func (c *Clients) exempt(client netip.Addr) bool {
	return c == nil || !client.IsValid() || c.proxies.Has(client)
}

func (c *Clients) add(client netip.Addr, most int32) bool {
	key, s := c.of(client)
	s.mu.Lock()
	defer s.mu.Unlock()
	n := s.open[key]
	if n >= most {
		return false
	}
	s.open[key] = n + 1
	return true
}

func (c *Clients) of(client netip.Addr) (clientKey, *clientShard) {
	key := clientKey(holdfast.Subscriber(client).As16())
	return key, &c.shards[maphash.Bytes(c.seed, key[:])%uint64(len(c.shards))]
}

// complainEvery is how often one who has too many connections is told of.
const complainEvery = time.Minute

func (c *Clients) complain(client netip.Addr) {
	if c.tell == nil {
		return
	}
	now, last := c.now().UnixNano(), c.told.Load()
	if (last == 0 || now-last >= int64(complainEvery)) && c.told.CompareAndSwap(last, now) {
		c.tell(client)
	}
}
