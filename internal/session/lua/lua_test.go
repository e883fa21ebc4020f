package lua

import (
	"encoding/json"
	"errors"
	"runtime"
	"strings"
	"testing"
)

// run returns a script's results as formatted by tostring.
func run(text string, steps int) (string, error) {
	p, err := Compile(text)
	if err != nil {
		return "", err
	}
	out, _, err := p.Run(steps, Codecs()...)
	var parts []string
	for _, v := range out {
		parts = append(parts, (&Run{steps: 1e9, strings: &Table{}}).text(v))
	}
	return strings.Join(parts, " "), err
}

// Behaviour shared with Redis is tested against a real Redis in package session.
func TestScripts(t *testing.T) {
	for text, want := range map[string]string{
		`return tostring({}), tostring({}), tostring(tostring), tostring(function() end)`:                  "table: 0x00000001 table: 0x00000002 function: builtin: tostring function: 0x00000003",
		`string.rep = nil x = 1 return _G.x, string.rep, type(string.sub), pairs == _G.pairs`:              "1 nil function true",
		`local n = 0 for k in pairs(_G) do n = n + 1 end for k in pairs(string) do n = n + 1 end return n`: "37",
		`local t = {} for i = 1, 100 do t[i] = i t['k' .. i] = i end for i = 1, 100 do t['k' .. i] = nil end for i = 1, 20 do t['n' .. i] = i end
		 local s = '' for k in pairs(t) do if type(k) == 'string' then s = s .. k end end return #t, s`: "100 n1n2n3n4n5n6n7n8n9n10n11n12n13n14n15n16n17n18n19n20",
		`return ` + strings.Repeat("1 .. ", 1000) + `1`:                                                    strings.Repeat("1", 1001),
		`local t, n = {1, 2, 3, x = 4}, 0 for k in pairs(t) do t[k] = nil n = n + 1 end return n, next(t)`: "4 nil",
		`return ('aZ\195\132\255'):lower(), ('aZ\195\164\255'):upper()`:                                    "az\xc3\x84\xff AZ\xc3\xa4\xff",
	} {
		if got, err := run(text, 1e6); err != nil || got != want {
			t.Errorf("%.200s: %q, %v; want %q", text, got, err, want)
		}
	}
	for text, want := range map[string]string{
		`local x = `:                         "syntax error",
		`goto x`:                             "user_script:1: goto is not of this version",
		"\n" + `return ...` + "\n" + `+ f()`: "user_script:3: attempt to call global 'f' (a nil value)",
		`return function() return ... end`:   "outside a vararg function",
		strings.Repeat("do ", 300) + strings.Repeat(" end", 300):                "too many syntax levels",
		`local function f() return f() + 1 end return f()`:                      "stack overflow",
		`local t = setmetatable({}, {}) getmetatable(t).__index = t return t.x`: "loop in gettable",
		`return (''):find(('a-'):rep(1e5))`:                                     "pattern too complex",
		`local t = {} t['%1000000[1]s']()`:                                      "attempt to call field '%1000000[1]s' (a nil value)",
		`for x in nil do end`:                                                   "attempt to call a nil value",
		`next({}, 'x')`:                                                         "invalid key to 'next'",
	} {
		if got, err := run(text, 1e6); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%.200s: %q, %v; want %q", text, got, err, want)
		}
	}
}

// A script that would use unbounded time or memory is stopped, and cannot catch that.
func TestScriptsAreBounded(t *testing.T) {
	const steps = 5_000_000
	for _, text := range []string{
		`while true do end`,
		`local t = {} for i = 1, 100 do t = {t, t} end return cjson.encode(t)`,
		`local t = {('\0'):rep(1e6)} for i = 1, 100 do t = {t, t} end return cjson.encode(t)`,
		`local t = {('x'):rep(1e6)} for i = 2, 9 do t[i] = t end return cmsgpack.pack(t)`,
		`return cjson.decode('[' .. ('{},'):rep(3e6))`,
		`return cmsgpack.unpack('\221\255\255\255\255' .. ('\144'):rep(1e7))`,
		`while true do pcall(function() while true do end end) end`,
		`local s = 'x' while true do s = s .. s end`,
		`local s = ('x'):rep(1e6) local t = {} for i = 1, 1e6 do t[i] = s .. i end`,
		`return ('x'):rep(1e9)`,
		`local s = ('x'):rep(1e6) return s:gsub('x', s)`,
		`local s = ('x'):rep(1e6) local t = {} for i = 1, 1e5 do t[i] = s end return table.concat(t)`,
		`local s = ('x'):rep(1e6) while true do s:find('y', 1, true) end`,
		`return ('a'):rep(1e4):match(('a-'):rep(20) .. 'b')`,
		`return ('a'):rep(1e5):find(('a*'):rep(9) .. 'b')`,
		`return ('('):rep(1e6):gsub('%b()', '')`,
		`local t = {} for i = 1, 1e9 do t[i] = {a = i} end`,
		`local t = {} for i = 1, 1e9 do t[i * 1e5] = i end`,
		`local t = {} for i = 1, 1e9 do t[i] = function() return i end end`,
		`local t = {} for i = 1, 1e5 do t[i] = i end while true do table.insert(t, 1, 0) end`,
		`local t = {} for i = 1, 1e5 do t[i] = i end while true do table.sort(t) end`,
		`local t = {} for i = 1, 7000 do t[i] = i end while true do t = {unpack(t)} end`,
		`while true do ('%99.99f'):format(1) end`,
		`local s, t = ('1'):rep(1e6), {} for i = 1, 9 do t[i .. ''] = i end while true do local x = t[s .. ''] end`,
		`local s = ('1'):rep(1e6) while true do local x = s + 1 end`,
		`local s = ('1'):rep(1e6) while true do tonumber(s) end`,
		`local s = ('1'):rep(1e6) while true do pcall(error, s) end`,
	} {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		_, err := run(text, steps)
		runtime.ReadMemStats(&after)
		if made := (after.TotalAlloc - before.TotalAlloc) >> 20; made > 1000 || !errors.Is(err, ErrSteps) {
			t.Errorf("%s: %v, after %d MiB", text, err, made)
		}
	}
}

// Any input is safe to run and gives the same result each time.
func FuzzScript(f *testing.F) {
	f.Add(`local t = {1, x = 2} for k, v in pairs(t) do t[k] = tostring(v):rep(3) end return t[1], #t, unpack(t)`)
	f.Add(`return ('a=b'):gsub('(%w)=(%w)', '%2%1'), string.format('%5.1f|%q', 1.25, 'x')`)
	f.Add(`return pcall(setmetatable({}, {__call = function(s, ...) return select('#', ...) end}), nil, nil)`)
	f.Add(`local function g(n) if n == 0 then error({n}) end return g(n - 1) end return select(2, pcall(g, 5))[1]`)
	f.Fuzz(func(t *testing.T, text string) {
		one, err1 := run(text, 20_000)
		two, err2 := run(text, 20_000)
		if one != two || (err1 == nil) != (err2 == nil) || err1 != nil && err1.Error() != err2.Error() {
			t.Errorf("%q, %v, then %q, %v", one, err1, two, err2)
		}
	})
}

// Any input is safe to decode, and what decodes is encoded as valid JSON.
func FuzzCodecs(f *testing.F) {
	f.Add(`{"a": [1, null, "\ud83d\ude00\n"], "b": -1e3}`)
	f.Add("\x93\xd1\xff\x00\xc0\x81\xa1k\xca\x00\x00\x00\x01")
	f.Fuzz(func(t *testing.T, in string) {
		for _, decode := range []string{"cjson.decode", "cmsgpack.unpack"} {
			p, err := Compile("local v = " + decode + "(input) return cjson.encode(v), cmsgpack.pack(v)")
			if err != nil {
				t.Fatal(err)
			}
			if out, _, err := p.Run(1e5, append(Codecs(), Global{"input", in})...); err == nil && !json.Valid([]byte(out[0].(string))) {
				t.Errorf("%s: %q", decode, out[0])
			}
		}
	})
}

func BenchmarkRun(b *testing.B) {
	p, err := Compile(`local n = 0 for i = 1, 100 do if i % 3 == 0 then n = n + #KEYS[1] end end return n`)
	if err != nil {
		b.Fatal(err)
	}
	b.ReportAllocs()
	for b.Loop() {
		if _, _, err := p.Run(1e6, Global{"KEYS", NewTable("abc")}); err != nil {
			b.Fatal(err)
		}
	}
}
