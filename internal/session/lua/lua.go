// Package lua runs the session store's scripts. It implements Lua 5.1 with the string, table and
// math libraries, and no access to the outside. A script's behaviour depends only on its source and
// inputs, so it is the same on every replica.
//
// One step budget limits both time and memory. Every operation costs a step, as do every few bytes
// allocated or read. Nesting is limited in the source (maxNested), in calls (maxDepth), in patterns
// and in encoded data, because a Go stack overflow cannot be recovered.
//
//	Compile ─► Program, one Go closure per syntax node ─► Run
//
// May import only the standard library and gopher-lua's parser.
package lua

import (
	"errors"
	"fmt"
	"strconv"
)

// Value is nil, a bool, a float64, a string, a *Table, a *Function or cjson.null.
type Value any

// Function is a Lua function or a Go function.
type Function struct {
	name string
	run  func(c *Call) []Value // for a Go function
	body *body                 // for a Lua function
	up   []*cell               // upvalues
	id   int                   // see Run.nameOf
}

// NewFunction wraps a Go function. The script takes ownership of its results.
func NewFunction(name string, run func(c *Call) []Value) *Function {
	return &Function{name: name, run: run}
}

// Error is a value that a script raised and did not catch. It is often a string with the source
// position.
type Error struct{ Value Value }

func (e *Error) Error() string {
	if text, ok := e.Value.(string); ok {
		return text
	}
	return "(error object is a " + typeOf(e.Value) + " value)"
}

// ErrSteps means that a script exhausted its step budget. Scripts cannot catch it.
var ErrSteps = errors.New("script took too many steps, or too much memory")

// Run is one execution of a Program.
type Run struct {
	steps   int // remaining budget
	lines   []int
	strings *Table // the __index table of strings
	ids     int
}

const (
	bytesPerStep = 32  // bytes allocated or read
	maxDepth     = 200 // call depth
)

// Global is a global variable passed to a program.
type Global struct {
	Name  string
	Value Value
}

// Run runs p with a budget of steps and with globals added to the standard ones, and returns the
// script's results and the steps that it used. Errors are *Error or ErrSteps.
func (p *Program) Run(steps int, globals ...Global) (out []Value, used int, err error) {
	r := &Run{steps: steps, strings: &Table{base: stringLibrary}}
	all := &Table{base: baseLibrary}
	all.Set("_G", all)
	all.Set("string", r.strings)
	all.Set("table", &Table{base: tableLibrary})
	all.Set("math", &Table{base: mathLibrary})
	for _, g := range globals {
		all.Set(g.Name, g.Value)
	}
	err = r.try(func() { out = r.call(&Function{body: p.main, up: []*cell{{all}}}, nil, 0) })
	return out, steps - max(r.steps, 0), err
}

// try calls f and returns the error that it raised, if any.
func (r *Run) try(f func()) (err error) {
	depth := len(r.lines)
	defer func() {
		switch e := recover().(type) {
		case nil:
		case *Error:
			err = e
		case error:
			if !errors.Is(e, ErrSteps) {
				panic(e)
			}
			err = e
		default:
			panic(e)
		}
		r.lines = r.lines[:depth]
	}()
	f()
	return nil
}

// use deducts steps from the budget. Costs are part of the log's format: a build that changes one may stop a script that another
// build completed.
func (r *Run) use(steps int) {
	if r.steps -= steps; r.steps < 0 {
		panic(ErrSteps)
	}
}

// Touch deducts the cost of allocating or reading n bytes. Call it before doing so.
func (r *Run) Touch(n int) { r.use(n/bytesPerStep + 1) }

// Exhaust ends the script with ErrSteps.
func (r *Run) Exhaust() { r.use(r.steps + 1) }

// chargeRead deducts the cost of hashing, comparing or reading a string. Other values are free.
func (r *Run) chargeRead(v Value) { r.use(sizeOf(v) / bytesPerStep) }

// Raise raises v as a Lua error.
func (r *Run) Raise(v Value) { panic(&Error{v}) }

// fail raises text with the line of the call at level, where 1 is the innermost.
func (r *Run) fail(level int, text string) {
	line := 0
	if at := len(r.lines) - level; at >= 0 && at < len(r.lines) {
		line = r.lines[at]
	}
	r.failAt(line, "%s", text)
}

// failAt raises an error with a line number. line is 0 for a Go function.
func (r *Run) failAt(line int, format string, args ...any) {
	text := fmt.Sprintf(format, args...)
	r.chargeRead(text)
	if line > 0 {
		text = "user_script:" + strconv.Itoa(line) + ": " + text
	}
	r.Raise(text)
}

// call calls f. line is the caller's line, or 0 for a Go caller.
func (r *Run) call(f *Function, args []Value, line int) []Value {
	if r.use(2 + len(args)/8); len(r.lines) >= maxDepth {
		r.failAt(line, "stack overflow")
	}
	r.lines = append(r.lines, line)
	var out []Value
	if f.run != nil {
		out = f.run(&Call{r, args, f.name})
	} else {
		out = f.body.call(r, f, args)
	}
	r.lines = r.lines[:len(r.lines)-1]
	return out
}

// nameOf returns the tostring form of a table or function. It uses a counter, because addresses
// differ between replicas.
func (r *Run) nameOf(kind string, id *int) string {
	if *id == 0 {
		r.ids++
		*id = r.ids
	}
	return fmt.Sprintf("%s: 0x%08x", kind, *id)
}

// Call is a call of a Go function.
type Call struct {
	*Run
	Args []Value
	name string
}

// Arg returns argument i, counting from 0, or nil if it is missing.
func (c *Call) Arg(i int) Value { return at(c.Args, i) }

// Fail raises an error with the line of the call.
func (c *Call) Fail(format string, args ...any) { c.fail(1, fmt.Sprintf(format, args...)) }

func (c *Call) bad(i int, format string, args ...any) {
	name := c.name
	if c.lines[len(c.lines)-1] == 0 {
		name = "?"
	}
	c.Fail("bad argument #%d to '%s' (%s)", i+1, name, fmt.Sprintf(format, args...))
}

// any returns argument i, which must be present but may be nil.
func (c *Call) any(i int) Value {
	if i >= len(c.Args) {
		c.bad(i, "value expected")
	}
	return c.Args[i]
}

func (c *Call) mistyped(i int, want string) {
	got := "no value"
	if i < len(c.Args) {
		got = typeOf(c.Args[i])
	}
	c.bad(i, "%s expected, got %s", want, got)
}

// String returns the i-th argument, which is a string or a number.
func (c *Call) String(i int) string {
	text, ok := stringOf(c.Arg(i))
	if !ok {
		c.mistyped(i, "string")
	}
	return text
}

// Number returns the i-th argument, which is a number or a string that is one.
func (c *Call) Number(i int) float64 {
	n, ok := c.numberOf(c.Arg(i))
	if !ok {
		c.mistyped(i, "number")
	}
	return n
}

// Int returns argument i truncated to an integer, or otherwise if it is nil.
func (c *Call) Int(i, otherwise int) int {
	if c.Arg(i) == nil {
		return otherwise
	}
	return toInt(c.Number(i))
}

// Table returns the i-th argument, which is a table.
func (c *Call) Table(i int) *Table {
	t, ok := c.Arg(i).(*Table)
	if !ok {
		c.mistyped(i, "table")
	}
	return t
}
