package session

import (
	"bytes"
	"cmp"
	"regexp"
	"strings"
	"time"

	"github.com/holdfast/holdfast/internal/session/keyspace"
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
	// Subscriptions take effect at once. Clients do not wait for the reply, and would miss a message that they cause next.
	if c.held > 0 && (c.held >= maxWaiting || !bytes.HasSuffix(bytes.ToUpper(args[0]), []byte("SUBSCRIBE"))) {
		return false
	}
	cmd := l.lookup(args[0])
	if cmd == nil || c.service == nil || c.multi != nil || len(c.subs) > 0 && c.proto < 3 || !cmd.Takes(len(args)) {
		if c.writes+c.reads > 0 {
			return false
		}
		began := time.Now()
		if l.slowPath(c, cmd, args); c.service != nil {
			l.spendSince(c.service, began)
		}
		l.announce(c)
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
		l.unsupported(c, args[:1]...)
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
	reading := (!cmd.Write || cmd.Blocks()) && c.writes == 0
	switch {
	case v.log == nil || reading && c.reads == 0 && (v.StaleOK || v.log.Fresh()):
		l.execute(c, cmd, args)
		return true
	case reading && !c.last:
		l.batch(v, true).add(c, args)
		c.reads++
		c.last = cmd.Blocks()
		return true
	case c.reads > 0 || c.writes >= maxWaiting || cmd.Blocks():
		return false
	}
	l.batch(v, false).add(c, args)
	c.writes++
	return true
}

// execute executes a command on this node's Space.
func (l *loop) execute(c *conn, cmd *keyspace.Command, args [][]byte) {
	l.lock(c.service)
	l.call.Args, l.call.DB, l.call.Now, l.call.Proto, l.call.Out = args, c.db, l.clock(c.service), c.proto, l.out
	if l.call.Legacy = c.service.legacy.Load(); !cmd.Blocks() {
		c.service.space.Execute(cmd, &l.call)
	} else if l.executeBlocking(c, cmd); c.blocked == nil {
		c.deadline = time.Time{}
	}
	l.spend(c.service, c.service.space.Work())
	l.checkScriptReply(c, l.call.Out[len(l.out):])
	l.out, l.call.Out = l.call.Out, nil
}

// commandName matches what is safe to put in an event. Anything else may be a confused client's data.
var commandName = regexp.MustCompile(`^[A-Z._]{2,24}( [A-Z_-]{2,24})?$`)

// unsupported reports a command, or a command and its subcommand, to Config.Unsupported.
func (l *loop) unsupported(c *conn, words ...[]byte) {
	name := strings.ToUpper(strings.Join(strs(words), " "))
	probe := name == "SENTINEL" || name == "CLIENT MAINT_NOTIFICATIONS" // libraries try these when they connect, and expect an error
	if report := l.srv.cfg.Unsupported; report != nil && !probe && commandName.MatchString(name) {
		report(cmp.Or(c.guest, c.service.Name), name)
	}
}

// checkScriptReply reports the command if reply says that a script called an unsupported one.
func (l *loop) checkScriptReply(c *conn, reply []byte) {
	const prefix = "-" + keyspace.UnknownInScript + ": "
	if len(reply) > len(prefix) && string(reply[:len(prefix)]) == prefix {
		l.unsupported(c, bytes.TrimSpace(reply[len(prefix):]))
	}
}
