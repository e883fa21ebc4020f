package session

import (
	"bytes"
	"strings"

	"github.com/holdfast/holdfast/internal/session/keyspace"
	"github.com/holdfast/holdfast/internal/session/resp"
)

// lookup finds a keyspace command. It caches the last result, because clients often repeat a
// command.
func (l *loop) lookup(name []byte) *keyspace.Command {
	if bytes.Equal(name, l.name) {
		return l.cmd
	}
	l.name = append(l.name[:0], name...)
	if l.cmd = keyspace.Lookup(name); l.cmd != nil && l.cmd.Internal {
		l.cmd = nil
	}
	return l.cmd
}

// command executes one command. It reports false if the command must wait for earlier replies.
func (l *loop) command(c *conn, args [][]byte) bool {
	if c.before >= 0 && c.writes > 0 {
		return false // the selected database depends on a transaction in flight
	}
	cmd := l.lookup(args[0])
	if cmd == nil || c.service == nil || c.multi != nil || len(c.subs) > 0 && c.proto < 3 || !cmd.Takes(len(args)) {
		if c.writes+c.reads > 0 {
			return false
		}
		l.slowPath(c, cmd, args)
		return !c.awaits
	}
	return l.keyed(c, cmd, args)
}

// slowPath executes anything other than a plain keyspace command.
func (l *loop) slowPath(c *conn, cmd *keyspace.Command, args [][]byte) {
	l.unlock()
	local := findLocal(args[0])
	switch {
	case c.service == nil && (local == nil || !local.open):
		l.fail("NOAUTH Authentication required.")
	case cmd == nil && local == nil:
		c.abortMulti()
		l.fail(unknown(args))
	case cmd != nil && !cmd.Takes(len(args)) || local != nil && !takes(local.arity, len(args)):
		c.abortMulti()
		l.fail("ERR wrong number of arguments for '" + strings.ToLower(string(args[0])) + "' command")
	case len(c.subs) > 0 && c.proto < 3 && (local == nil || !local.subscribed):
		l.fail("ERR Can't execute '" + strings.ToLower(string(args[0])) +
			"': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context")
	case c.multi != nil && (local == nil || !local.immediate):
		l.queue(c, local, args)
	default:
		local.run(l, c, args)
	}
}

func unknown(args [][]byte) string {
	name := args[0][:min(len(args[0]), 128)]
	text := "ERR unknown command '" + string(name) + "', with args beginning with: "
	for _, a := range args[1:] {
		if len(text) > 128 {
			break
		}
		text += "'" + string(a[:min(len(a), 128)]) + "' "
	}
	return text
}

// keyed executes a keyspace command.
func (l *loop) keyed(c *conn, cmd *keyspace.Command, args [][]byte) bool {
	v := c.service
	reading := !cmd.Write && c.writes == 0
	switch {
	case v.log == nil || reading && c.reads == 0 && (v.StaleOK || v.log.Fresh()):
		l.execute(c, cmd, args)
		return true
	case reading && !c.last:
		l.batch(v, true).add(c, args)
		c.reads++
		c.last = cmd.Name == "XREAD"
		return true
	case c.reads > 0 || c.writes >= maxWaiting || cmd.Name == "XREAD":
		return false
	}
	l.batch(v, false).add(c, args)
	c.writes++
	return true
}

// execute executes a command on this node's Space.
func (l *loop) execute(c *conn, cmd *keyspace.Command, args [][]byte) {
	l.lock(c.service.space)
	l.call.Args, l.call.DB, l.call.Now, l.call.Proto, l.call.Out = args, c.db, l.clock(c.service), c.proto, l.out
	before := len(l.out)
	c.service.space.Execute(cmd, &l.call)
	l.out, l.call.Out = l.call.Out, nil
	if cmd.Name == "XREAD" {
		l.maybeBlock(c, args, before)
	}
}

// maybeBlock blocks c if its XREAD has the BLOCK option and found nothing.
func (l *loop) maybeBlock(c *conn, args [][]byte, before int) {
	nothing := resp.AppendNullArray(nil, c.proto)
	r, fault := keyspace.ParseRead(args)
	if fault != "" || r.Block < 0 || c.multi != nil || !bytes.Equal(l.out[before:], nothing) {
		return
	}
	l.out = l.out[:before]
	l.block(c, args, r)
}
