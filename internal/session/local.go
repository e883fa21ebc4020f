package session

import (
	"errors"
	"strconv"
	"strings"
	"time"

	"github.com/holdfast/holdfast/internal/session/keyspace"
	"github.com/holdfast/holdfast/internal/session/resp"
)

// local is a command that the connection handles itself, outside the keyspace.
type local struct {
	arity      int
	open       bool // allowed before authentication
	subscribed bool // allowed for a RESP2 subscriber
	immediate  bool // executed, not queued, in a transaction
	plain      bool // affects only the connection; may be queued
	run        func(l *loop, c *conn, args [][]byte)
}

var locals map[string]*local

var _ = func() int {
	simple := func(reply string) func(*loop, *conn, [][]byte) {
		return func(l *loop, _ *conn, _ [][]byte) { l.out = append(l.out, reply...) }
	}
	const noCluster = "-ERR This instance has cluster support disabled\r\n"
	locals = map[string]*local{
		"PING":         {arity: -1, plain: true, subscribed: true, run: (*loop).ping},
		"ECHO":         {arity: 2, plain: true, run: func(l *loop, _ *conn, args [][]byte) { l.out = resp.AppendBulk(l.out, args[1]) }},
		"QUIT":         {arity: -1, open: true, subscribed: true, immediate: true, run: (*loop).quit},
		"RESET":        {arity: 1, open: true, subscribed: true, immediate: true, run: (*loop).reset},
		"HELLO":        {arity: -1, open: true, run: (*loop).hello},
		"AUTH":         {arity: -2, open: true, run: (*loop).auth},
		"SELECT":       {arity: 2, plain: true, run: (*loop).selectDB},
		"CLIENT":       {arity: -2, plain: true, run: (*loop).client},
		"COMMAND":      {arity: -1, plain: true, run: (*loop).commands},
		"CONFIG":       {arity: -2, run: (*loop).config},
		"INFO":         {arity: -1, plain: true, run: (*loop).info},
		"TIME":         {arity: 1, plain: true, run: (*loop).time},
		"MULTI":        {arity: 1, immediate: true, run: (*loop).multi},
		"EXEC":         {arity: 1, immediate: true, run: (*loop).exec},
		"DISCARD":      {arity: 1, immediate: true, run: (*loop).discard},
		"WATCH":        {arity: -2, immediate: true, run: (*loop).watchKeys},
		"UNWATCH":      {arity: 1, plain: true, run: (*loop).unwatch},
		"SUBSCRIBE":    {arity: -2, subscribed: true, run: subscribe(keyspace.Channel)},
		"PSUBSCRIBE":   {arity: -2, subscribed: true, run: subscribe(keyspace.Pattern)},
		"SSUBSCRIBE":   {arity: -2, subscribed: true, run: subscribe(keyspace.ShardChannel)},
		"UNSUBSCRIBE":  {arity: -1, subscribed: true, run: unsubscribe(keyspace.Channel)},
		"PUNSUBSCRIBE": {arity: -1, subscribed: true, run: unsubscribe(keyspace.Pattern)},
		"SUNSUBSCRIBE": {arity: -1, subscribed: true, run: unsubscribe(keyspace.ShardChannel)},
		"WAIT":         {arity: 3, plain: true, run: (*loop).waitOthers},
		"WAITAOF":      {arity: 4, run: (*loop).waitSynced},
		"CLUSTER":      {arity: -2, run: simple(noCluster)},
		"READONLY":     {arity: 1, run: simple(noCluster)},
		"READWRITE":    {arity: 1, run: simple(noCluster)},
		"ASKING":       {arity: 1, run: simple(noCluster)},
		"ROLE":         {arity: 1, plain: true, run: simple("*3\r\n$6\r\nmaster\r\n:0\r\n*0\r\n")},
		"LOLWUT":       {arity: -1, run: simple("+Holdfast\r\n")},
	}
	return 0
}()

func findLocal(name []byte) *local { return locals[strings.ToUpper(string(name))] }

func takes(arity, n int) bool { return n == arity || arity < 0 && n >= -arity }

func (l *loop) ping(c *conn, args [][]byte) {
	switch {
	case len(args) > 2:
		l.fail("ERR wrong number of arguments for 'ping' command")
	case len(c.subs) > 0 && c.proto < 3:
		l.out = resp.AppendBulk(resp.AppendBulk(resp.AppendArray(l.out, 2), "pong"), strings.Join(strs(args[1:]), ""))
	case len(args) == 2:
		l.out = resp.AppendBulk(l.out, args[1])
	default:
		l.out = append(l.out, "+PONG\r\n"...)
	}
}

func strs(args [][]byte) []string {
	out := make([]string, len(args))
	for i, a := range args {
		out[i] = string(a)
	}
	return out
}

func (l *loop) quit(c *conn, _ [][]byte) {
	l.out = resp.AppendOK(l.out)
	c.eof = true
}

// reset restores c's initial state.
func (l *loop) reset(c *conn, _ [][]byte) {
	c.leave()
	c.multi, c.watched = nil, nil
	c.service, c.limits, c.db, c.proto, c.guest = nil, resp.Untrusted, 0, 2, ""
	l.out = resp.AppendSimple(l.out, "RESET")
}

func (l *loop) login(c *conn, user, password []byte) bool {
	v, guest, err := l.srv.login(user, password)
	switch {
	case errors.Is(err, errLoading) && !c.waited:
		l.await(c)
		return false
	case err != nil:
		l.fail(err.Error())
		return false
	}
	if c.service != nil && c.service != v {
		c.leave()
		l.announce(c)
		c.watched = nil
	}
	c.enter(v, guest)
	return true
}

// openTime limits how long a client waits for its service to open. go-redis waits 3 s for a reply.
const openTime = 2 * time.Second

// await makes c wait until a service is opened, and then run the same command again. This works
// better than an error reply, on which ioredis fails all the commands it has queued meanwhile.
func (l *loop) await(c *conn) {
	c.awaits = true
	gen := c.gen
	time.AfterFunc(openTime, func() {
		l.post(func() {
			if c.gen == gen && c.awaits {
				c.waited = true
				l.awaited(c)
			}
		})
	})
}

func (l *loop) awaited(c *conn) {
	c.awaits = false
	l.resume(c)
}

// enter attaches an authenticated connection to its service.
func (c *conn) enter(v *service, guest string) {
	c.service, c.guest, c.limits = v, guest, resp.Limits{}.WithDefaults()
}

func (l *loop) auth(c *conn, args [][]byte) {
	user, password := []byte("default"), args[1]
	switch len(args) {
	case 2:
	case 3:
		user, password = args[1], args[2]
	default:
		l.fail("ERR syntax error")
		return
	}
	if l.login(c, user, password) {
		l.out = resp.AppendOK(l.out)
	}
}

func (l *loop) hello(c *conn, args [][]byte) {
	proto, name := c.proto, c.name
	if len(args) > 1 {
		switch string(args[1]) {
		case "2":
			proto = 2
		case "3":
			proto = 3
		default:
			if _, err := strconv.Atoi(string(args[1])); err != nil {
				l.fail("ERR Protocol version is not an integer or out of range")
			} else {
				l.fail("NOPROTO unsupported protocol version")
			}
			return
		}
	}
	for i := 2; i < len(args); i++ {
		switch word := strings.ToUpper(string(args[i])); {
		case word == "AUTH" && i+2 < len(args):
			if !l.login(c, args[i+1], args[i+2]) {
				return
			}
			i += 2
		case word == "SETNAME" && i+1 < len(args):
			if name = string(args[i+1]); !validName(name) {
				l.fail(badName)
				return
			}
			i++
		default:
			l.fail("ERR Syntax error in HELLO option '" + string(args[i]) + "'")
			return
		}
	}
	if c.service == nil {
		l.fail("NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH <user> " +
			"<pass> option can be used to authenticate the client and select the RESP protocol version at the same time")
		return
	}
	c.proto = proto
	c.setName(name)
	l.out = resp.AppendMap(l.out, proto, 7)
	for _, kv := range [][2]string{{"server", "redis"}, {"version", Compatible}} {
		l.out = resp.AppendBulk(resp.AppendBulk(l.out, kv[0]), kv[1])
	}
	l.out = resp.AppendInt(resp.AppendBulk(l.out, "proto"), int64(proto))
	l.out = resp.AppendInt(resp.AppendBulk(l.out, "id"), int64(c.id))
	for _, kv := range [][2]string{{"mode", "standalone"}, {"role", "master"}} {
		l.out = resp.AppendBulk(resp.AppendBulk(l.out, kv[0]), kv[1])
	}
	l.out = resp.AppendArray(resp.AppendBulk(l.out, "modules"), 0)
}

func (l *loop) selectDB(c *conn, args [][]byte) {
	n, err := strconv.Atoi(string(args[1]))
	switch {
	case err != nil:
		l.fail("ERR value is not an integer or out of range")
	case n < 0 || n >= keyspace.Databases:
		l.fail("ERR DB index is out of range")
	default:
		c.db = n
		l.out = resp.AppendOK(l.out)
	}
}

func (l *loop) time(c *conn, _ [][]byte) {
	l.lock(c.service)
	now := time.UnixMilli(c.service.time(time.Now()) + c.service.space.Skew())
	l.unlock()
	l.out = resp.AppendArray(l.out, 2)
	l.out = resp.AppendBulk(l.out, strconv.FormatInt(now.Unix(), 10))
	l.out = resp.AppendBulk(l.out, strconv.Itoa(now.Nanosecond()/1000))
}

// others returns the number of other nodes that have c's acknowledged writes.
func (c *conn) others() int64 {
	if c.service.log == nil {
		return 0
	}
	return int64(c.service.log.Others())
}

// waitOthers implements WAIT. Writes are replicated before they are acknowledged, so it returns
// immediately.
func (l *loop) waitOthers(c *conn, _ [][]byte) { l.out = resp.AppendInt(l.out, c.others()) }

func (l *loop) waitSynced(c *conn, _ [][]byte) {
	l.out = resp.AppendInt(resp.AppendInt(resp.AppendArray(l.out, 2), 1), c.others())
}

const badName = "ERR Client names cannot contain spaces, newlines or special characters."

func validName(s string) bool {
	return strings.IndexFunc(s, func(r rune) bool { return r < '!' || r > '~' }) < 0
}
