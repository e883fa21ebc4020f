package session

import (
	"sort"
	"strings"
	"sync"

	"github.com/holdfast/holdfast/internal/session/keyspace"
	"github.com/holdfast/holdfast/internal/session/resp"
)

// Kinds of subscription.
type channelKind uint8

const (
	plain channelKind = iota
	pattern
	sharded
)

var (
	joinNames    = [...]string{"subscribe", "psubscribe", "ssubscribe"}
	leaveNames   = [...]string{"unsubscribe", "punsubscribe", "sunsubscribe"}
	messageNames = [...]string{"message", "pmessage", "smessage"}
)

// subscription is a channel, or a pattern of channels.
type subscription struct {
	kind channelKind
	name string
}

// hub tracks one service's subscriptions on this node.
type hub struct {
	mu   sync.Mutex
	subs map[subscription]map[*conn]uint32 // with the connection's generation
	n    [3]int                            // subscriptions by kind
}

func (h *hub) init() { h.subs = map[subscription]map[*conn]uint32{} }

func (h *hub) join(c *conn, s subscription) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.subs[s] == nil {
		h.subs[s] = map[*conn]uint32{}
		h.n[s.kind]++
	}
	h.subs[s][c] = c.gen
}

func (h *hub) part(c *conn, s subscription) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.partLocked(c, s)
}

func (h *hub) partLocked(c *conn, s subscription) {
	if all := h.subs[s]; all != nil {
		if delete(all, c); len(all) == 0 {
			delete(h.subs, s)
			h.n[s.kind]--
		}
	}
}

// leave ends all subscriptions of c.
func (h *hub) leave(c *conn) {
	if len(c.subs) == 0 {
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	for s := range c.subs {
		h.partLocked(c, s)
	}
}

// publish delivers a message and returns the number of receivers.
func (h *hub) publish(channel, message []byte, shard bool) int {
	h.mu.Lock()
	defer h.mu.Unlock()
	if len(h.subs) == 0 {
		return 0
	}
	s := subscription{plain, string(channel)}
	if shard {
		s.kind = sharded
	}
	n := h.deliver(s, channel, message)
	if shard || h.n[pattern] == 0 {
		return n
	}
	for p := range h.subs {
		if p.kind == pattern && keyspace.Glob(p.name, s.name) {
			n += h.deliver(p, channel, message)
		}
	}
	return n
}

func (h *hub) deliver(s subscription, channel, message []byte) int {
	all := h.subs[s]
	if len(all) == 0 {
		return 0
	}
	var forms [2][]byte // encoded for RESP2 and RESP3
	for i := range forms {
		out := resp.AppendPush(nil, resp.Version(2+i), len(messageNames)+map[bool]int{true: 1}[s.kind == pattern])
		out = resp.AppendBulk(out, messageNames[s.kind])
		if s.kind == pattern {
			out = resp.AppendBulk(out, s.name)
		}
		forms[i] = resp.AppendBulk(resp.AppendBulk(out, channel), message)
	}
	for c, gen := range all {
		c.loop.post(func() { c.loop.push(c, gen, &forms) })
	}
	return len(all)
}

// push sends c an out-of-band message.
func (l *loop) push(c *conn, gen uint32, forms *[2][]byte) {
	if c.gen != gen {
		return
	}
	if len(c.out) > maxOut {
		l.srv.cfg.Log.Warn("a subscriber is too slow: closing its connection", "client", c.client, "name", c.name)
		l.close(c)
		return
	}
	c.out = append(c.out, forms[c.proto-2]...)
	l.flush(c)
}

func subscribe(kind channelKind) func(*loop, *conn, [][]byte) {
	return func(l *loop, c *conn, args [][]byte) {
		for _, name := range args[1:] {
			s := subscription{kind, string(name)}
			c.subscribe(s)
			l.confirm(c, joinNames, kind, &s)
		}
	}
}

func (c *conn) subscribe(s subscription) {
	if c.subs == nil {
		c.subs = map[subscription]bool{}
	}
	if !c.subs[s] {
		c.subs[s] = true
		c.service.hub.join(c, s)
	}
}

func unsubscribe(kind channelKind) func(*loop, *conn, [][]byte) {
	return func(l *loop, c *conn, args [][]byte) {
		names := strs(args[1:])
		if len(names) == 0 {
			for s := range c.subs {
				if s.kind == kind {
					names = append(names, s.name)
				}
			}
			sort.Strings(names)
		}
		for _, name := range names {
			s := subscription{kind, name}
			if c.subs[s] {
				delete(c.subs, s)
				c.service.hub.part(c, s)
			}
			l.confirm(c, leaveNames, kind, &s)
		}
		if len(names) == 0 {
			l.confirm(c, leaveNames, kind, nil)
		}
	}
}

// confirm appends the reply to a subscribe or unsubscribe, with the subscription count.
func (l *loop) confirm(c *conn, names [3]string, kind channelKind, s *subscription) {
	n := 0
	for other := range c.subs {
		if (other.kind == sharded) == (kind == sharded) {
			n++
		}
	}
	l.out = resp.AppendBulk(resp.AppendPush(l.out, c.proto, 3), names[kind])
	if s != nil {
		l.out = resp.AppendBulk(l.out, s.name)
	} else {
		l.out = resp.AppendNull(l.out, c.proto)
	}
	l.out = resp.AppendInt(l.out, int64(n))
}

// pubsub implements PUBSUB for this node's subscribers.
func (l *loop) pubsub(c *conn, args [][]byte) {
	h := &c.service.hub
	h.mu.Lock()
	defer h.mu.Unlock()
	switch sub := strings.ToUpper(string(args[1])); {
	case (sub == "CHANNELS" || sub == "SHARDCHANNELS") && len(args) <= 3:
		kind := plain
		if sub == "SHARDCHANNELS" {
			kind = sharded
		}
		var names []string
		for s := range h.subs {
			if s.kind == kind && (len(args) == 2 || keyspace.Glob(string(args[2]), s.name)) {
				names = append(names, s.name)
			}
		}
		sort.Strings(names)
		l.out = resp.AppendArray(l.out, len(names))
		for _, name := range names {
			l.out = resp.AppendBulk(l.out, name)
		}
	case sub == "NUMSUB" || sub == "SHARDNUMSUB":
		kind := plain
		if sub == "SHARDNUMSUB" {
			kind = sharded
		}
		l.out = resp.AppendArray(l.out, 2*len(args[2:]))
		for _, name := range args[2:] {
			l.out = resp.AppendBulk(l.out, name)
			l.out = resp.AppendInt(l.out, int64(len(h.subs[subscription{kind, string(name)}])))
		}
	case sub == "NUMPAT" && len(args) == 2:
		l.out = resp.AppendInt(l.out, int64(h.n[pattern]))
	default:
		l.fail("ERR unknown subcommand or wrong number of arguments for '" + string(args[1]) + "'. Try PUBSUB HELP.")
	}
}
