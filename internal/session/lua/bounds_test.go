package lua

import (
	"errors"
	"fmt"
	"runtime"
	"runtime/debug"
	"strings"
	"testing"
)

// shapes are the parts of scripts that can be nested or repeated: a prefix, a core and a suffix.
var shapes = [][3]string{
	{"g(", "f()", ")"}, {"g(1, ", "f()", ")"}, {"s:rep(", "f()", ")"}, {"{", "f()", "}"}, {"{x = ", "f()", "}"}, {"(", "f()", ")"}, {"t[", "f()", "]"},
	{"not ", "f()", ""}, {"- ", "f()", ""}, {"1 ^ ", "f()", ""}, {"", "f()", " + 1"}, {"s .. ", "f()", ""}, {"", "f()", " or 1"}, {"", "f", "()"},
	{"", "t", ".t"}, {"", "s", ":lower()"}, {"pcall(function() return ", "f()", " end)"}, {"1, ", "f()", ""},
	{"s:gsub('.', function() return ", "f()", " end)"}, {"cjson.encode{", "t", "}"}, {"cmsgpack.pack{", "t", "}"},
}

// No script overflows the stack, which is fatal, or allocates much more than its budget.
func FuzzShapes(f *testing.F) {
	for i := range shapes {
		f.Add(uint8(i), uint16(40_000), uint8(0), uint16(0))
		f.Add(uint8(i), uint16(45), uint8(0), uint16(50))
	}
	f.Add(uint8(17), uint16(95), uint8(16), uint16(56)) // many results through many pcalls
	f.Fuzz(func(t *testing.T, inner uint8, n uint16, outer uint8, m uint16) {
		defer debug.SetMaxStack(debug.SetMaxStack(64 << 20))
		a, b := shapes[int(inner)%len(shapes)], shapes[int(outer)%len(shapes)]
		text := strings.Repeat(a[0], int(n)) + a[1] + strings.Repeat(a[2], int(n))
		text = strings.Repeat(b[0], int(m)) + text + strings.Repeat(b[2], int(m))
		text = `local s, t, g = 'x', {}, function(...) return ... end t.t = t local function f() return ` + text + ` end while true do pcall(f) end`
		const steps = 200_000
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		_, err := run(text, steps)
		runtime.ReadMemStats(&after)
		if made := int(after.TotalAlloc - before.TotalAlloc); err == nil || made > 200*steps+1000*len(text) {
			t.Errorf("%v, after %d MiB", err, made>>20)
		}
	})
}

// Each statement takes as long as hundreds of simple ones, so it must cost many steps.
func TestSlowStatementsCostSteps(t *testing.T) {
	const setup = `local x, long, holes, gone, digits = 1, ('a'):rep(1e5), {}, {}, ('1'):rep(1000) .. 'e'
		for i = 1, 5000 do holes[i], gone[-i] = i, i end
		for i = 1, 4999 do holes[i], gone[-i] = nil, nil end
		local function each(...) for i = 1, 2000 do %s end end
		each(unpack(holes))`
	if _, err := run(fmt.Sprintf(setup, "x = x + 1"), 200_000); err != nil {
		t.Fatal(err)
	}
	for _, stmt := range []string{
		"type(" + strings.Repeat("x, ", 5000) + "x)",
		strings.Repeat("x, ", 5000) + "x = 1",
		"if not x then " + strings.Repeat("elseif not x then ", 5000) + "end",
		"x = " + strings.Repeat("("+strings.Repeat("x and ", 70)+"x) and ", 70) + "x",
		"pcall(type, ...)",
		"long:len(...)",
		"next(holes)",
		"next(gone)",
		"pcall(table.sort, holes)",
		"(''):find(long)",
		"math.fmod(1e308, 1e-308)",
		"tonumber('4.9e-324')",
		"tonumber(digits)",
		"cjson.decode('4.9e-324')",
	} {
		if _, err := run(fmt.Sprintf(setup, "do "+stmt+" end"), 200_000); !errors.Is(err, ErrSteps) {
			t.Errorf("%.60s: %v", stmt, err)
		}
	}
}

func TestCompileTimeIsBounded(t *testing.T) {
	if _, err := Compile(strings.Repeat("local a ", 20_000) + strings.Repeat("b = b ", 20_000)); err == nil || !strings.Contains(err.Error(), "too many variables") {
		t.Errorf("compile: %v", err)
	}
}
