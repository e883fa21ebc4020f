package keyspace

import (
	"bytes"
	"crypto/sha1" //nolint:gosec // the protocol identifies scripts by SHA-1
	"encoding/hex"
	"errors"
	"math"
	"strconv"
	"strings"

	"github.com/holdfast/holdfast/internal/session/lua"
	"github.com/holdfast/holdfast/internal/session/resp"
)

// Scripts run on every replica as part of their command, so they must be deterministic. They can
// access only the keyspace and their arguments, have the leader's time and no random numbers, and
// have a step limit.

var scriptCommands = []Command{
	{Name: "EVAL", Arity: -3, Write: true, script: true, run: func(c *Call) { c.eval("") }},
	{Name: "EVAL_RO", Arity: -3, Write: true, script: true, run: func(c *Call) { c.eval("") }},
	{Name: "EVALSHA", Arity: -3, Write: true, script: true, run: (*Call).evalSHA},
	{Name: "EVALSHA_RO", Arity: -3, Write: true, script: true, run: (*Call).evalSHA},
	{Name: "SCRIPT", Arity: -2, Write: true, script: true, run: (*Call).script},
}

// Limits of scripts.
const (
	maxSteps    = 5_000_000
	maxScripts  = 500
	maxScript   = 1 << 20  // bytes per script
	maxCached   = 16 << 20 // bytes of all cached scripts
	maxCompiled = 2 << 20  // bytes of the scripts that stay compiled, which makes them far larger
	maxReply    = 64 << 20 // bytes
	perElement  = 16       // bytes charged per array element of a reply
)

// scripts is the script cache for EVALSHA, keyed by hex SHA-1.
type scripts struct {
	text     map[string]string
	programs map[string]*lua.Program // some of the scripts, compiled
	compiled int                     // bytes of their text
}

func scriptHash(text string) string {
	sum := sha1.Sum([]byte(text)) //nolint:gosec // as above
	return hex.EncodeToString(sum[:])
}

// keep caches a script. If the cache is over its count or size limit, it is cleared, and clients
// reload their scripts.
func (s *scripts) keep(text string) string {
	hash := scriptHash(text)
	if s.text[hash] != "" {
		return hash
	}
	size := len(text)
	for _, other := range s.text {
		size += len(other)
	}
	if s.text == nil || len(s.text) >= maxScripts || size > maxCached {
		*s = scripts{text: map[string]string{}, programs: map[string]*lua.Program{}}
	}
	s.text[hash] = text
	return hash
}

func (s *scripts) compile(hash string) (*lua.Program, error) {
	if p := s.programs[hash]; p != nil {
		return p, nil
	}
	p, err := lua.Compile(s.text[hash])
	if err != nil {
		return nil, err
	}
	if s.compiled += len(s.text[hash]); s.compiled > maxCompiled {
		clear(s.programs)
		s.compiled = len(s.text[hash])
	}
	s.programs[hash] = p
	return p, nil
}

func (c *Call) evalSHA() {
	hash := strings.ToLower(string(c.Args[1]))
	if _, ok := c.s.scripts.text[hash]; !ok {
		c.fail("NOSCRIPT No matching script. Please use EVAL.")
		return
	}
	c.eval(hash)
}

func (c *Call) script() {
	switch sub := c.Args[1]; {
	case is(sub, "LOAD") && len(c.Args) == 3:
		if hash, ok := c.loadScript(string(c.Args[2])); ok {
			c.Out = resp.AppendBulk(c.Out, hash)
		}
	case is(sub, "EXISTS") && len(c.Args) > 2:
		c.array(len(c.Args) - 2)
		for _, hash := range c.Args[2:] {
			_, ok := c.s.scripts.text[strings.ToLower(string(hash))]
			c.flag(ok)
		}
	case is(sub, "FLUSH") && len(c.Args) <= 3:
		c.s.scripts = scripts{}
		c.ok()
	default:
		c.fail("ERR unknown subcommand or wrong number of arguments for '" + string(sub) + "'. Try SCRIPT HELP.")
	}
}

func (c *Call) loadScript(text string) (string, bool) {
	if len(text) > maxScript {
		c.fail("ERR script is longer than " + strconv.Itoa(maxScript) + " bytes")
		return "", false
	}
	hash := c.s.scripts.keep(text)
	if _, err := c.s.scripts.compile(hash); err != nil {
		delete(c.s.scripts.text, hash)
		c.fail("ERR Error compiling script (new function): " + err.Error())
		return "", false
	}
	return hash, true
}

// eval runs the cached script with this hash or, if that is "", the script in the arguments.
func (c *Call) eval(hash string) {
	n, ok := parseInt(c.Args[2])
	switch {
	case !ok:
		c.fail(errNotInt)
		return
	case n < 0:
		c.fail("ERR Number of keys can't be negative")
		return
	case n > int64(len(c.Args)-3):
		c.fail("ERR Number of keys can't be greater than number of args")
		return
	}
	if hash == "" {
		if hash, ok = c.loadScript(string(c.Args[1])); !ok {
			return
		}
	}
	c.wrote = false
	keys, args := c.Args[3:3+n], c.Args[3+n:]
	program, err := c.s.scripts.compile(hash)
	if err != nil {
		c.fail("ERR " + err.Error())
		return
	}
	globals := []lua.Global{{Name: "KEYS", Value: listOf(keys)}, {Name: "ARGV", Value: listOf(args)}, {Name: "redis", Value: c.redis()}}
	if !c.Legacy {
		globals = append(globals, lua.Codecs()...)
	}
	out, steps, err := program.Run(maxSteps, globals...)
	c.s.work += steps * stepWork
	c.s.work += len(c.s.scripts.text[hash]) / 4 // for compiling it, although a replica may have done so before
	switch {
	case err != nil:
		c.fail(scriptError(err, hash))
	case len(out) == 0:
		c.null()
	default:
		c.luaReply(out[0])
	}
}

func listOf(all [][]byte) *lua.Table {
	list := make([]lua.Value, len(all))
	for i, b := range all {
		list[i] = string(b)
	}
	return lua.NewTable(list...)
}

func scriptError(err error, hash string) string {
	var raised *lua.Error
	if errors.As(err, &raised) {
		if t, ok := raised.Value.(*lua.Table); ok {
			if text, ok := t.Get("err").(string); ok {
				return text
			}
		}
	}
	return "ERR " + err.Error() + " script: " + hash
}

// redis returns the table that scripts use to access the keyspace.
func (c *Call) redis() *lua.Table {
	t := lua.NewTable()
	t.Set("call", lua.NewFunction("call", func(l *lua.Call) []lua.Value { return c.luaCall(l, true) }))
	t.Set("pcall", lua.NewFunction("pcall", func(l *lua.Call) []lua.Value { return c.luaCall(l, false) }))
	for _, f := range redisFunctions {
		t.Set(f.Name, f.Value)
	}
	return t
}

var redisFunctions = []lua.Global{
	{Name: "log", Value: lua.NewFunction("log", func(*lua.Call) []lua.Value { return nil })},
	{Name: "sha1hex", Value: lua.NewFunction("sha1hex", func(l *lua.Call) []lua.Value {
		text := l.String(0)
		l.Touch(8 * len(text))
		return []lua.Value{scriptHash(text)}
	})},
	{Name: "error_reply", Value: lua.NewFunction("error_reply", func(l *lua.Call) []lua.Value { return []lua.Value{field("err", l.String(0))} })},
	{Name: "status_reply", Value: lua.NewFunction("status_reply", func(l *lua.Call) []lua.Value { return []lua.Value{field("ok", l.String(0))} })},
}

func field(name, text string) *lua.Table {
	t := lua.NewTable()
	t.Set(name, text)
	return t
}

// luaCall is redis.call, which raises errors, or redis.pcall, which returns them.
func (c *Call) luaCall(l *lua.Call, raise bool) []lua.Value {
	sub := Call{DB: c.DB, Now: c.Now, Proto: 2, Legacy: c.Legacy}
	for _, arg := range l.Args {
		var b []byte
		switch arg := arg.(type) {
		case string:
			l.Touch(len(arg))
			b = []byte(arg)
		case float64:
			b = formatArgument(arg)
		default:
			l.Raise(field("err", "ERR Lua redis lib command arguments must be strings or integers"))
		}
		sub.Args = append(sub.Args, b)
	}
	if c.subcall(&sub); c.exhausted() {
		l.Exhaust()
	}
	l.Touch(len(sub.Out))
	v, _ := luaValue(sub.Out)
	if raise && len(sub.Out) > 0 && sub.Out[0] == '-' {
		l.Raise(v)
	}
	return []lua.Value{v}
}

// formatArgument formats a number at full precision, unlike tostring.
func formatArgument(n float64) []byte {
	if n == math.Trunc(n) && math.Abs(n) < 1e17 {
		return strconv.AppendInt(nil, int64(n), 10)
	}
	return strconv.AppendFloat(nil, n, 'g', 17, 64)
}

// UnknownInScript begins the error for a command that scripts do not have. A colon and its name follow.
const UnknownInScript = "ERR Unknown Redis command called from script"

func (c *Call) subcall(sub *Call) {
	var cmd *Command
	if len(sub.Args) > 0 {
		cmd = Lookup(sub.Args[0])
	}
	switch {
	case len(sub.Args) == 0, c.Legacy && (cmd == nil || cmd.Internal || cmd.level1):
		sub.fail(UnknownInScript)
	case len(sub.Args) == 1 && is(sub.Args[0], "TIME"):
		date := c.Now + c.s.skew
		sub.array(2)
		sub.bulk(strconv.AppendInt(nil, date/1000, 10))
		sub.bulk(strconv.AppendInt(nil, date%1000*1000, 10))
	case cmd == nil || cmd.Internal:
		sub.fail(UnknownInScript + ": " + string(sub.Args[0]))
	case cmd.script:
		sub.fail("ERR This Redis command is not allowed from script")
	case cmd.Write && (is(c.Args[0], "EVAL_RO") || is(c.Args[0], "EVALSHA_RO")):
		sub.fail("ERR Write commands are not allowed from read-only scripts.")
	default:
		sub.ignoreLimits = c.wrote
		c.s.dispatch(sub)
		c.wrote = c.wrote || cmd.Write && !sub.refused
	}
}

// luaValue converts a RESP reply to a Lua value, and returns the rest of in.
func luaValue(in []byte) (lua.Value, []byte) {
	line, rest, _ := bytes.Cut(in, []byte("\r\n"))
	if len(line) == 0 {
		return false, nil
	}
	text := string(line[1:])
	n, _ := strconv.Atoi(text)
	switch line[0] {
	case '+':
		return field("ok", text), rest
	case '-':
		return field("err", text), rest
	case ':':
		return float64(n), rest
	case '$':
		if n < 0 {
			return false, rest
		}
		return string(rest[:n]), rest[n+2:]
	}
	if n < 0 {
		return false, rest
	}
	list := make([]lua.Value, n)
	for i := range list {
		list[i], rest = luaValue(rest)
	}
	return lua.NewTable(list...), rest
}

// luaReply replies with a script's return value. The reply is size-limited, because a table can
// contain itself and so expand to far more than the script allocated.
func (c *Call) luaReply(v lua.Value) {
	before, r := len(c.Out), scriptReply{c, maxReply}
	if r.value(v, 0); r.left < 0 {
		c.Out = c.Out[:before]
		c.fail("ERR the script's reply is too long")
	}
}

// scriptReply writes a size-limited reply.
type scriptReply struct {
	*Call
	left int // remaining bytes; negative if the limit is exceeded
}

func (r *scriptReply) takes(n int) bool {
	r.left -= n
	return r.left >= 0
}

func (r *scriptReply) value(v lua.Value, depth int) {
	switch v := v.(type) {
	case float64:
		r.int(int64(v))
	case string:
		if r.takes(len(v)) {
			r.Out = resp.AppendBulk(r.Out, v)
		}
	case bool:
		if v {
			r.int(1)
		} else {
			r.null()
		}
	case *lua.Table:
		r.table(v, depth)
	default:
		r.null()
	}
}

func (r *scriptReply) table(t *lua.Table, depth int) {
	if text, ok := t.Get("err").(string); ok {
		if r.takes(len(text)) {
			r.fail(text)
		}
		return
	}
	if text, ok := t.Get("ok").(string); ok {
		if r.takes(len(text)) {
			r.Out = resp.AppendSimple(r.Out, oneLine(text))
		}
		return
	}
	n := 0
	for depth <= 16 && t.Get(float64(n+1)) != nil && r.takes(perElement) {
		n++
	}
	r.array(n)
	for i := 0; i < n && r.left >= 0; i++ {
		r.value(t.Get(float64(i+1)), depth+1)
	}
}

func oneLine(text string) string { return strings.NewReplacer("\r", " ", "\n", " ").Replace(text) }
