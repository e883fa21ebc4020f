package session

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/holdfast/holdfast/internal/session/keyspace"
	"github.com/holdfast/holdfast/internal/session/resp"
)

// client is CLIENT and its subcommands.
func (l *loop) client(c *conn, args [][]byte) {
	sub := strings.ToUpper(string(args[1]))
	arity := map[string]int{
		"ID": 2, "GETNAME": 2, "SETNAME": 3, "SETINFO": 4, "INFO": 2, "LIST": -2, "NO-EVICT": 3, "NO-TOUCH": 3, "REPLY": 3,
	}[sub]
	switch {
	case arity == 0:
		l.fail("ERR unknown subcommand '" + string(args[1]) + "'. Try CLIENT HELP.")
		l.unsupported(c, args[:2]...)
		return
	case !takes(arity, len(args)):
		l.fail("ERR wrong number of arguments for 'client|" + strings.ToLower(sub) + "' command")
		return
	}
	switch sub {
	case "ID":
		l.out = resp.AppendInt(l.out, int64(c.id))
	case "GETNAME":
		if c.name == "" {
			l.out = resp.AppendNull(l.out, c.proto)
		} else {
			l.out = resp.AppendBulk(l.out, c.name)
		}
	case "SETNAME":
		if !validName(string(args[2])) {
			l.fail(badName)
			return
		}
		c.setName(string(args[2]))
		l.out = resp.AppendOK(l.out)
	case "SETINFO":
		l.setInfo(c, args)
	case "LIST": // this client, and the keyspace's named clients
		l.lock(c.service)
		others := slices.DeleteFunc(c.service.space.Topics(keyspace.NamedClient), func(line string) bool { return line == c.listed.Name })
		l.unlock()
		l.out = resp.AppendBulk(l.out, strings.Join(append(others, c.describe(l)), "\n")+"\n")
	case "INFO":
		l.out = resp.AppendBulk(l.out, c.describe(l)+"\n")
	case "REPLY":
		l.fail("ERR CLIENT REPLY is not supported")
		l.unsupported(c, args[:2]...)
	default:
		l.out = resp.AppendOK(l.out)
	}
}

func (l *loop) setInfo(c *conn, args [][]byte) {
	if !validName(string(args[3])) {
		l.fail("ERR " + strings.ToLower(string(args[2])) + " cannot contain spaces, newlines or special characters.")
		return
	}
	switch strings.ToUpper(string(args[2])) {
	case "LIB-NAME":
		c.library[0] = string(args[3])
	case "LIB-VER":
		c.library[1] = string(args[3])
	default:
		l.fail("ERR Unrecognized option '" + string(args[2]) + "'")
		return
	}
	l.out = resp.AppendOK(l.out)
}

func (c *conn) describe(l *loop) string {
	return fmt.Sprintf("id=%d addr=%s name=%s age=%d db=%d sub=%d multi=%d resp=%d lib-name=%s lib-ver=%s user=%s",
		c.id, c.client, c.name, int(time.Since(c.since).Seconds()), c.db, len(c.subs), c.queued(), c.proto,
		c.library[0], c.library[1], c.service.Name)
}

// commands implements the subset of COMMAND that clients use.
func (l *loop) commands(c *conn, args [][]byte) {
	sub := ""
	if len(args) > 1 {
		sub = strings.ToUpper(string(args[1]))
	}
	switch sub {
	case "COUNT":
		n := len(locals)
		for cmd := range keyspace.Commands {
			if !cmd.Internal {
				n++
			}
		}
		l.out = resp.AppendInt(l.out, int64(n))
	case "DOCS":
		l.out = resp.AppendMap(l.out, c.proto, 0)
	case "", "INFO":
		l.commandInfo(c, args)
	case "GETKEYS":
		l.commandKeys(args)
	default:
		l.fail("ERR unknown subcommand '" + string(args[1]) + "'. Try COMMAND HELP.")
	}
}

func (l *loop) commandInfo(c *conn, args [][]byte) {
	if len(args) <= 2 {
		var all []*keyspace.Command
		for cmd := range keyspace.Commands {
			if !cmd.Internal {
				all = append(all, cmd)
			}
		}
		l.out = resp.AppendArray(l.out, len(all))
		for _, cmd := range all {
			l.describeCommand(c, cmd)
		}
		return
	}
	l.out = resp.AppendArray(l.out, len(args)-2)
	for _, name := range args[2:] {
		if cmd := keyspace.Lookup(name); cmd != nil && !cmd.Internal {
			l.describeCommand(c, cmd)
		} else {
			l.out = resp.AppendNullArray(l.out, c.proto)
		}
	}
}

func (l *loop) describeCommand(c *conn, cmd *keyspace.Command) {
	l.out = resp.AppendArray(l.out, 6)
	l.out = resp.AppendBulk(l.out, strings.ToLower(cmd.Name))
	l.out = resp.AppendInt(l.out, int64(cmd.Arity))
	l.out = resp.AppendSet(l.out, c.proto, 1)
	if cmd.Write {
		l.out = resp.AppendSimple(l.out, "write")
	} else {
		l.out = resp.AppendSimple(l.out, "readonly")
	}
	for _, n := range []int{cmd.First, cmd.Last, cmd.Step} {
		l.out = resp.AppendInt(l.out, int64(n))
	}
}

func (l *loop) commandKeys(args [][]byte) {
	if len(args) < 3 {
		l.fail("ERR wrong number of arguments for 'command|getkeys' command")
		return
	}
	cmd := keyspace.Lookup(args[2])
	if cmd == nil || !cmd.Takes(len(args)-2) {
		l.fail("ERR Invalid command specified")
		return
	}
	var keys [][]byte
	cmd.Keys(args[2:], func(key []byte) { keys = append(keys, key) })
	if len(keys) == 0 {
		l.fail("ERR The command has no key arguments")
		return
	}
	l.out = resp.AppendArray(l.out, len(keys))
	for _, key := range keys {
		l.out = resp.AppendBulk(l.out, key)
	}
}

// config implements CONFIG. Clients can read common settings and set only notify-keyspace-events.
func (l *loop) config(c *conn, args [][]byte) {
	switch sub := strings.ToUpper(string(args[1])); {
	case sub == "GET" && len(args) > 2:
		l.configGet(c, args[2:])
	case sub == "SET" && len(args) == 4 && strings.EqualFold(string(args[2]), notifyOption):
		notify := keyspace.Lookup([]byte("HOLDFAST.NOTIFY"))
		l.keyed(c, notify, [][]byte{[]byte("HOLDFAST.NOTIFY"), args[3]})
	case sub == "SET" && len(args) >= 4 && len(args)%2 == 0:
		l.fail("ERR CONFIG SET failed (possibly related to argument '" + string(args[2]) + "') - can't set it: only " +
			notifyOption + " can be set by clients")
	case sub == "RESETSTAT":
		l.out = resp.AppendOK(l.out)
	default:
		l.fail("ERR unknown subcommand or wrong number of arguments for '" + string(args[1]) + "'. Try CONFIG HELP.")
	}
}

const notifyOption = "notify-keyspace-events"

func (l *loop) configGet(c *conn, patterns [][]byte) {
	l.lock(c.service)
	events := c.service.space.Events()
	limits, _ := c.service.space.Limits()
	l.unlock()
	all := [][2]string{
		{"appendonly", "yes"},
		{"databases", "16"},
		{"maxmemory", fmt.Sprint(limits.Bytes)},
		{"maxmemory-policy", "noeviction"},
		{notifyOption, events},
		{"replica-read-only", "no"},
		{"save", ""},
		{"timeout", "0"},
	}
	var found [][2]string
	var names keyspace.Matcher
	for _, kv := range all {
		for _, p := range patterns {
			if names.Match(strings.ToLower(string(p)), kv[0]) {
				found = append(found, kv)
				break
			}
		}
	}
	l.out = resp.AppendMap(l.out, c.proto, len(found))
	for _, kv := range found {
		l.out = resp.AppendBulk(resp.AppendBulk(l.out, kv[0]), kv[1])
	}
}

// Compatible is the Redis version whose behaviour the server matches.
const Compatible = "7.0.0"

func (l *loop) info(c *conn, args [][]byte) {
	l.lock(c.service)
	keys := ""
	for i := range keyspace.Databases {
		if n, expires := c.service.space.Size(i); n > 0 {
			keys += fmt.Sprintf("db%d:keys=%d,expires=%d,avg_ttl=0\r\n", i, n, expires)
		}
	}
	used, blocked := c.service.space.Usage(), c.service.blocked()
	limits, _ := c.service.space.Limits()
	l.unlock()
	up := int(time.Since(l.srv.began).Seconds())
	sections := []struct{ name, text string }{
		{"server", fmt.Sprintf("redis_version:%s\r\nredis_mode:standalone\r\nos:Linux\r\narch_bits:64\r\nrun_id:%s\r\n"+
			"tcp_port:0\r\nuptime_in_seconds:%d\r\nuptime_in_days:%d\r\n", Compatible, l.srv.runID, up, up/86400)},
		{"clients", fmt.Sprintf("connected_clients:1\r\nblocked_clients:%d\r\n", blocked)},
		{"memory", fmt.Sprintf("used_memory:%d\r\nmaxmemory:%d\r\nmaxmemory_policy:noeviction\r\n", used.Bytes, limits.Bytes)},
		{"persistence", "loading:0\r\n"},
		{"replication", "role:master\r\nconnected_slaves:0\r\nmaster_repl_offset:0\r\n"},
		{"cluster", "cluster_enabled:0\r\n"},
		{"keyspace", keys},
	}
	var b strings.Builder
	for _, s := range sections {
		if len(args) > 1 && !wantsSection(args[1:], s.name) {
			continue
		}
		if b.Len() > 0 {
			b.WriteString("\r\n")
		}
		b.WriteString("# " + strings.ToUpper(s.name[:1]) + s.name[1:] + "\r\n" + s.text)
	}
	l.out = resp.AppendBulk(l.out, b.String())
}

func wantsSection(args [][]byte, name string) bool {
	for _, a := range args {
		switch word := strings.ToLower(string(a)); word {
		case name, "all", "default", "everything":
			return true
		}
	}
	return false
}
