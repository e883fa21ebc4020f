package keyspace

import (
	"cmp"
	"maps"
	"slices"
)

// Each node announces its clients' subscriptions and names through the log. Replies that count
// them therefore cover the whole cluster, and are the same on every replica.
var presenceCommands = []Command{
	{Name: "PUBLISH", Arity: 3, Write: true, run: func(c *Call) { c.publish(Channel) }},
	{Name: "SPUBLISH", Arity: 3, Write: true, run: func(c *Call) { c.publish(ShardChannel) }},
	{Name: "PUBSUB", Arity: -2, level1: true, run: (*Call).pubsub},
	{Name: "HOLDFAST.ANNOUNCE", Arity: 2, Write: true, Internal: true, run: (*Call).announce},
	{Name: "HOLDFAST.SUSPECT", Arity: 2, Write: true, Internal: true, run: (*Call).suspect},
}

// TopicKind says what a Topic's name is.
type TopicKind uint8

// Kinds of Topic.
const (
	Channel TopicKind = iota
	Pattern
	ShardChannel
	NamedClient // a line of CLIENT LIST
	TopicKinds  // their number
)

// Topic is something for which clients are counted.
type Topic struct {
	Kind TopicKind
	Name string
}

// presence is what one node has announced.
type presence struct {
	version   uint64
	suspected int64 // leader time; 0 if it is not suspected
	clients   [TopicKinds]map[string]int
}

// suspectTime is how many ms a suspected node has to announce itself.
const suspectTime = 1000

// AnnounceCommand returns the command that sets the number of a node's clients for some topics, and
// takes its announcements from one version to another. It is ignored if they are not at version
// from. If from is 0, it replaces them all.
func AnnounceCommand(node string, from, to uint64, clients map[Topic]int) [][]byte {
	var b saver
	b.announcement(node, from, to, clients)
	return append(words("HOLDFAST.ANNOUNCE"), b)
}

func (b *saver) announcement(node string, from, to uint64, clients map[Topic]int) {
	b.string(node)
	b.uint(from)
	b.uint(to)
	b.uint(uint64(len(clients)))
	order := func(a, b Topic) int { return cmp.Or(cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Name, b.Name)) }
	for _, t := range slices.SortedFunc(maps.Keys(clients), order) {
		b.uint(uint64(t.Kind))
		b.string(t.Name)
		b.uint(uint64(clients[t]))
	}
}

// loadAnnouncement applies an announcement. It returns nil if that was ignored.
func (s *Space) loadAnnouncement(l *loader) *presence {
	node, from, to := string(l.bytes()), l.uint(), l.uint()
	p := s.present[node]
	if from == 0 {
		p = &presence{clients: [TopicKinds]map[string]int{{}, {}, {}, {}}}
		s.present[node] = p
	} else if p == nil || p.version != from {
		return nil
	}
	p.version, p.suspected = to, 0
	for range l.count() {
		switch kind, name, n := l.uint(), string(l.bytes()), l.uint(); {
		case kind >= uint64(TopicKinds):
		case n == 0:
			delete(p.clients[kind], name)
		default:
			p.clients[kind][name] = int(n)
		}
	}
	return p
}

func (c *Call) announce() { c.flag(c.s.loadAnnouncement(&loader{in: c.Args[1]}) != nil) }

// SuspectCommand returns the command that asks a node to announce itself. If the node has not done
// so when the command is repeated a second later, its clients are no longer counted.
func SuspectCommand(node string) [][]byte { return words("HOLDFAST.SUSPECT", node) }

func (c *Call) suspect() {
	switch p := c.s.present[string(c.Args[1])]; {
	case p == nil:
	case p.suspected == 0:
		p.suspected = c.Now
	case c.Now-p.suspected >= suspectTime:
		delete(c.s.present, string(c.Args[1]))
	}
	c.ok()
}

// Announcers returns the sorted nodes that have announcements.
func (s *Space) Announcers() []string { return slices.Sorted(maps.Keys(s.present)) }

// Announced returns the version of a node's announcements, which is 0 if it has none.
func (s *Space) Announced(node string) (version uint64, suspected bool) {
	if p := s.present[node]; p != nil {
		return p.version, p.suspected != 0
	}
	return 0, false
}

// Topics returns the sorted names of the topics of a kind that have clients on any node.
func (s *Space) Topics(kind TopicKind) (names []string) {
	for _, p := range s.present {
		names = slices.AppendSeq(names, maps.Keys(p.clients[kind]))
	}
	s.work += len(names) * 16 * elementWork
	slices.Sort(names)
	return slices.Compact(names)
}

func (s *Space) subscribers(kind TopicKind, channel []byte) (n int) {
	for _, p := range s.present {
		n += p.clients[kind][string(channel)]
	}
	return n
}

// publish runs on every replica, and delivers a message to that node's subscribers.
func (c *Call) publish(kind TopicKind) {
	all, here := c.s.publish(kind, c.Args[1], c.Args[2])
	switch {
	case c.s.work > maxWork:
		c.fail(errWork)
	case c.Legacy:
		c.int(int64(here))
	default:
		c.int(int64(all))
	}
}

// publish delivers a message, unless that exceeds maxWork. It returns the number of subscribers on
// all nodes and on this one.
func (s *Space) publish(kind TopicKind, channel, message []byte) (all, here int) {
	all = s.subscribers(kind, channel)
	for _, p := range s.present {
		for pattern, clients := range p.clients[Pattern] {
			if kind != Channel || s.work > maxWork {
				break
			}
			if s.visit(0); glob(bytesOf(pattern), channel, &s.work) {
				all += clients
				s.work += len(pattern) + len(channel) + len(message) // it is encoded for each pattern
			}
		}
	}
	if s.work += all * elementWork; s.work <= maxWork && s.hooks.Publish != nil {
		here = s.hooks.Publish(channel, message, kind == ShardChannel)
	}
	return all, here
}

func (c *Call) pubsub() {
	sub, args, kind := c.Args[1], c.Args[2:], Channel
	if is(sub, "SHARDCHANNELS") || is(sub, "SHARDNUMSUB") {
		sub, kind = sub[len("SHARD"):], ShardChannel
	}
	switch {
	case is(sub, "CHANNELS") && len(args) <= 1:
		names := slices.DeleteFunc(c.s.Topics(kind), func(name string) bool { return len(args) == 1 && !glob(args[0], bytesOf(name), &c.s.work) })
		c.array(len(names))
		for _, name := range names {
			c.bulk(bytesOf(name))
		}
	case is(sub, "NUMSUB"):
		c.array(2 * len(args))
		for _, channel := range args {
			c.bulk(channel)
			c.int(int64(c.s.subscribers(kind, channel)))
		}
	case is(sub, "NUMPAT") && len(args) == 0:
		c.int(int64(len(c.s.Topics(Pattern))))
	default:
		c.fail("ERR unknown subcommand or wrong number of arguments for '" + string(c.Args[1]) + "'. Try PUBSUB HELP.")
	}
}

func (s *Space) savePresence(b *saver) {
	b.uint(uint64(len(s.present)))
	for _, node := range s.Announcers() {
		p, all := s.present[node], map[Topic]int{}
		for kind, clients := range p.clients {
			for name, n := range clients {
				all[Topic{TopicKind(kind), name}] = n
			}
		}
		b.announcement(node, 0, p.version, all)
		b.uint(uint64(p.suspected))
	}
}

func (s *Space) loadPresence(l *loader) {
	for range l.count() {
		p := s.loadAnnouncement(l)
		if p == nil {
			l.bad = true
			return
		}
		p.suspected = int64(l.uint())
	}
}
