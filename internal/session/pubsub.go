package session

import (
	"sort"
	"sync"

	"github.com/holdfast/holdfast/internal/session/keyspace"
	"github.com/holdfast/holdfast/internal/session/resp"
)

var (
	joinNames    = [...]string{"subscribe", "psubscribe", "ssubscribe"}
	leaveNames   = [...]string{"unsubscribe", "punsubscribe", "sunsubscribe"}
	messageNames = [...]string{"message", "pmessage", "smessage"}
)

// hub tracks one service's subscriptions and named clients on this node.
type hub struct {
	mu       sync.Mutex
	subs     map[keyspace.Topic]map[*conn]uint32 // with the connection's generation
	patterns map[keyspace.Topic]bool             // the topics of that kind
	bytes    int                                 // of the topics
	changed  map[keyspace.Topic]int              // numbers of clients that are not announced yet
}

// A hub's topics are limited, because they must fit in one announcement.
const (
	maxTopicBytes = 32 << 20
	perTopic      = 16
)

func (h *hub) init() {
	h.subs, h.changed = map[keyspace.Topic]map[*conn]uint32{}, map[keyspace.Topic]int{}
	h.patterns = map[keyspace.Topic]bool{}
}

func (h *hub) fits(bytes int) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.bytes+bytes <= maxTopicBytes
}

func (h *hub) join(c *conn, s keyspace.Topic) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.subs[s] == nil {
		h.subs[s] = map[*conn]uint32{}
		if s.Kind == keyspace.Pattern {
			h.patterns[s] = true
		}
		h.bytes += len(s.Name) + perTopic
	}
	h.subs[s][c] = c.gen
	h.changed[s], c.unannounced = len(h.subs[s]), c.service
}

// part undoes join.
func (h *hub) part(c *conn, s keyspace.Topic) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if delete(h.subs[s], c); len(h.subs[s]) == 0 {
		delete(h.subs, s)
		delete(h.patterns, s)
		h.bytes -= len(s.Name) + perTopic
	}
	h.changed[s], c.unannounced = len(h.subs[s]), c.service
}

// counts returns the number of clients of all topics, or of those that changed since the last call.
func (h *hub) counts(all bool) map[keyspace.Topic]int {
	h.mu.Lock()
	defer h.mu.Unlock()
	counts := h.changed
	h.changed = map[keyspace.Topic]int{}
	if all {
		for s, clients := range h.subs {
			counts[s] = len(clients)
		}
	}
	return counts
}

// leave removes c's subscriptions and name.
func (c *conn) leave() {
	for s := range c.subs {
		c.service.hub.part(c, s)
	}
	c.subs, c.subsOf = nil, [keyspace.TopicKinds]int{}
	c.setName("")
}

// publish delivers a message and returns the number of receivers.
func (h *hub) publish(channel, message []byte, shard bool) int {
	h.mu.Lock()
	defer h.mu.Unlock()
	if len(h.subs) == 0 {
		return 0
	}
	s := keyspace.Topic{Kind: keyspace.Channel, Name: string(channel)}
	if shard {
		s.Kind = keyspace.ShardChannel
	}
	n := h.deliver(s, channel, message)
	if shard {
		return n
	}
	var patterns keyspace.Matcher
	for p := range h.patterns {
		if patterns.Match(p.Name, s.Name) {
			n += h.deliver(p, channel, message)
		}
	}
	return n
}

func (h *hub) deliver(s keyspace.Topic, channel, message []byte) int {
	all := h.subs[s]
	if len(all) == 0 {
		return 0
	}
	var forms [2][]byte // encoded for RESP2 and RESP3
	for i := range forms {
		out := resp.AppendPush(nil, resp.Version(2+i), len(messageNames)+map[bool]int{true: 1}[s.Kind == keyspace.Pattern])
		out = resp.AppendBulk(out, messageNames[s.Kind])
		if s.Kind == keyspace.Pattern {
			out = resp.AppendBulk(out, s.Name)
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

func subscribe(kind keyspace.TopicKind) func(*loop, *conn, [][]byte) {
	return func(l *loop, c *conn, args [][]byte) {
		for _, name := range args[1:] {
			s := keyspace.Topic{Kind: kind, Name: string(name)}
			if !c.service.hub.fits(len(name)) {
				l.fail("OOM this node has too many channels of the keyspace")
				return
			}
			c.subscribe(s)
			l.confirm(c, joinNames, kind, &s)
		}
	}
}

func (c *conn) subscribe(s keyspace.Topic) {
	if c.subs == nil {
		c.subs = map[keyspace.Topic]bool{}
	}
	if !c.subs[s] {
		c.subs[s] = true
		c.subsOf[s.Kind]++
		c.service.hub.join(c, s)
	}
}

func unsubscribe(kind keyspace.TopicKind) func(*loop, *conn, [][]byte) {
	return func(l *loop, c *conn, args [][]byte) {
		names := strs(args[1:])
		if len(names) == 0 {
			for s := range c.subs {
				if s.Kind == kind {
					names = append(names, s.Name)
				}
			}
			sort.Strings(names)
		}
		for _, name := range names {
			s := keyspace.Topic{Kind: kind, Name: name}
			if c.subs[s] {
				delete(c.subs, s)
				c.subsOf[kind]--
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
func (l *loop) confirm(c *conn, names [3]string, kind keyspace.TopicKind, s *keyspace.Topic) {
	n := c.subsOf[keyspace.ShardChannel]
	if kind != keyspace.ShardChannel {
		n = len(c.subs) - n
	}
	l.out = resp.AppendBulk(resp.AppendPush(l.out, c.proto, 3), names[kind])
	if s != nil {
		l.out = resp.AppendBulk(l.out, s.Name)
	} else {
		l.out = resp.AppendNull(l.out, c.proto)
	}
	l.out = resp.AppendInt(l.out, int64(n))
}
