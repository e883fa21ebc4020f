// Package lua runs the session store's scripts: Lua 5.1 with its functions for strings, tables and numbers, and nothing that reaches
// further. What a script does depends on its text and on what it is given alone, so it does the same on each node. What it may cost is
// bounded, time and memory alike: everything that it does takes a step, and so do each few bytes that it makes or looks at.
//
//	Compile ─► Program, a function of Go for each part of the text ─► Run
//
// May import only the standard library and gopher-lua's parser.
package lua

import (
	"errors"
	"fmt"
	"strconv"
)

// Value is nil, a bool, a float64, a string, a *Table or a *Function.
type Value any

// Function is one of a script's, or of Go.
type Function struct {
	name string
	run  func(c *Call) []Value // of Go
	body *body                 // of a script
	up   []*cell               // variables of the functions around it
	id   int                   // see Run.nameOf
}

// NewFunction returns a function of Go. What it returns is the script's then.
func NewFunction(name string, run func(c *Call) []Value) *Function {
	return &Function{name: name, run: run}
}

// Error is what a script raised and did not catch: a string with where it was, or any other value.
type Error struct{ Value Value }

func (e *Error) Error() string {
	if text, ok := e.Value.(string); ok {
		return text
	}
	return "(error object is a " + typeOf(e.Value) + " value)"
}

// ErrSteps is a script that has taken all its steps. None can catch it.
var ErrSteps = errors.New("script took too many steps, or too much memory")

// Run is a program that runs.
type Run struct {
	steps   int // that are left
	lines   []int
	strings *Table // what strings have as fields
	ids     int
}

const (
	bytesPerStep = 32  // that are made or looked at
	maxDepth     = 200 // calls within calls
)

// Global is a variable that a program finds.
type Global struct {
	Name  string
	Value Value
}

// Run runs p with globals beside those of the language, and returns what it returns. It may take so many steps. Errors are *Error
// and ErrSteps.
func (p *Program) Run(steps int, globals ...Global) (out []Value, err error) {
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
	return out, err
}

// try returns what f raised.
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

// use takes steps.
func (r *Run) use(steps int) {
	if r.steps -= steps; r.steps < 0 {
		panic(ErrSteps)
	}
}

// Touch takes the steps that it costs to make or look at n bytes. It is to be called before.
func (r *Run) Touch(n int) { r.use(n/bytesPerStep + 1) }

// look takes the steps that it costs to hash, compare or read a string; other values cost none.
func (r *Run) look(v Value) {
	if text, ok := v.(string); ok {
		r.use(len(text) / bytesPerStep)
	}
}

// Raise ends the call with an error that is v.
func (r *Run) Raise(v Value) { panic(&Error{v}) }

// fail raises text with the line where it happened: that of the innermost call, or of one around it.
func (r *Run) fail(level int, text string) {
	line := 0
	if at := len(r.lines) - level; at >= 0 && at < len(r.lines) {
		line = r.lines[at]
	}
	r.failAt(line, "%s", text)
}

// failAt raises an error that tells a line; 0: a function of Go did it.
func (r *Run) failAt(line int, format string, args ...any) {
	text := fmt.Sprintf(format, args...)
	r.look(text)
	if line > 0 {
		text = "user_script:" + strconv.Itoa(line) + ": " + text
	}
	r.Raise(text)
}

// call calls f from a line; 0: a function of Go does.
func (r *Run) call(f *Function, args []Value, line int) []Value {
	if r.use(2); len(r.lines) >= maxDepth {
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

// nameOf returns what tostring says of a table or function: a number in its place, as addresses differ from node to node.
func (r *Run) nameOf(kind string, id *int) string {
	if *id == 0 {
		r.ids++
		*id = r.ids
	}
	return fmt.Sprintf("%s: 0x%08x", kind, *id)
}

// Call is a call of a function of Go.
type Call struct {
	*Run
	Args []Value
	name string
}

// Arg returns the i-th argument, from 0; nil when there is none.
func (c *Call) Arg(i int) Value { return at(c.Args, i) }

// Fail raises an error that tells the line of the call.
func (c *Call) Fail(format string, args ...any) { c.fail(1, fmt.Sprintf(format, args...)) }

func (c *Call) bad(i int, format string, args ...any) {
	name := c.name
	if c.lines[len(c.lines)-1] == 0 {
		name = "?"
	}
	c.Fail("bad argument #%d to '%s' (%s)", i+1, name, fmt.Sprintf(format, args...))
}

// any returns the i-th argument, which may be nil and must be there.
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

// Int returns the i-th argument without what is behind the point; otherwise when it is nil.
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
