package lua

import "math"

func number(of func(float64) float64) func(*Call) []Value {
	return func(c *Call) []Value { return []Value{of(c.Number(0))} }
}

func numbers(of func(a, b float64) float64) func(*Call) []Value {
	return func(c *Call) []Value { return []Value{of(c.Number(0), c.Number(1))} }
}

// fmod takes a round of long division for each bit of the quotient.
func fmod(c *Call) []Value {
	a, b := c.Number(0), c.Number(1)
	_, high := math.Frexp(a)
	_, low := math.Frexp(b)
	c.use(max(high-low, 0) / 4)
	return []Value{math.Mod(a, b)}
}

// extreme returns a function that selects the argument that sorts first by before.
func extreme(before func(a, b float64) bool) func(*Call) []Value {
	return func(c *Call) []Value {
		out := c.Number(0)
		for i := 1; i < len(c.Args); i++ {
			if n := c.Number(i); before(n, out) {
				out = n
			}
		}
		return []Value{out}
	}
}

// mathLibrary omits random numbers, because scripts must be deterministic.
var mathLibrary = func() *Table {
	t := library(map[string]func(*Call) []Value{
		"abs": number(math.Abs), "acos": number(math.Acos), "asin": number(math.Asin), "atan": number(math.Atan), "atan2": numbers(math.Atan2),
		"ceil": number(math.Ceil), "cos": number(math.Cos), "cosh": number(math.Cosh), "exp": number(math.Exp), "floor": number(math.Floor),
		"deg": number(func(n float64) float64 { return n / (math.Pi / 180) }), "rad": number(func(n float64) float64 { return n * (math.Pi / 180) }),
		"fmod": fmod, "pow": numbers(math.Pow), "log": number(math.Log), "log10": number(math.Log10),
		"sin": number(math.Sin), "sinh": number(math.Sinh), "sqrt": number(math.Sqrt), "tan": number(math.Tan), "tanh": number(math.Tanh),
		"max":   extreme(func(a, b float64) bool { return a > b }),
		"min":   extreme(func(a, b float64) bool { return a < b }),
		"ldexp": func(c *Call) []Value { return []Value{math.Ldexp(c.Number(0), c.Int(1, 0))} },
		"frexp": func(c *Call) []Value { m, e := math.Frexp(c.Number(0)); return []Value{m, float64(e)} },
		"modf":  func(c *Call) []Value { i, f := math.Modf(c.Number(0)); return []Value{i, f} },
	}, "abs acos asin atan atan2 ceil cos cosh deg exp floor fmod frexp ldexp log log10 max min modf pow rad sin sinh sqrt tan tanh")
	t.Set("pi", math.Pi)
	t.Set("huge", math.Inf(1))
	return t
}()
