package lua

import (
	"errors"
	"fmt"
	"strings"

	"github.com/yuin/gopher-lua/ast"
	"github.com/yuin/gopher-lua/parse"
)

// Program is a compiled script. It can be run repeatedly and concurrently.
type Program struct{ main *body }

// body is a compiled Lua function.
type body struct {
	params   int
	variadic bool // has a ... parameter
	slots    int  // number of local variables
	captured []bool
	block    block
}

// frame is one call of a body.
type frame struct {
	*Run
	vars    []Value // captured variables hold a *cell
	up      []*cell
	varargs []Value
	out     []Value
}

// cell is a variable shared with closures.
type cell struct{ v Value }

type (
	expr  func(f *frame) Value
	many  func(f *frame) []Value
	block []func(f *frame) flow
)

// flow is the control flow after a statement.
type flow int

const (
	flowNext flow = iota
	flowBreak
	flowReturn
)

func (b block) run(f *frame) flow {
	for _, s := range b {
		f.use(1)
		if w := s(f); w != flowNext {
			return w
		}
	}
	return flowNext
}

func (b *body) call(r *Run, fn *Function, args []Value) []Value {
	f := &frame{Run: r, vars: make([]Value, b.slots), up: fn.up}
	r.use(b.slots / 4)
	copy(f.vars[:b.params], args)
	if b.variadic && len(args) > b.params {
		f.varargs = args[b.params:]
	}
	for i := range b.params {
		if b.captured[i] {
			f.vars[i] = &cell{f.vars[i]}
		}
	}
	b.block.run(f)
	return f.out
}

// scope is a function that is being compiled.
type scope struct {
	parent *scope
	names  []*local // visible variables, innermost last
	body   *body
	up     []upvalue
	depth  int  // nesting depth
	nodes  int  // syntax nodes that no step pays for yet; see weigh
	looked *int // variables that the script's lookups have examined
}

type local struct {
	name     string
	slot     int
	captured *[]bool // by slot: whether a closure captures the variable
}

// upvalue is a captured variable: a local or an upvalue of the enclosing function.
type upvalue struct {
	name string
	own  bool
	from int
}

// maxNested limits syntactic nesting.
const maxNested = 200

// maxLooked limits the time spent on resolving names, which is quadratic.
const maxLooked = 50_000_000

// errSyntax is a compile error and its line.
type errSyntax struct {
	line int
	text string
}

func (e errSyntax) Error() string { return fmt.Sprintf("user_script:%d: %s", e.line, e.text) }

// Compile compiles a script.
func Compile(text string) (p *Program, err error) {
	chunk, err := parse.Parse(strings.NewReader(text), "user_script")
	if err != nil {
		var at *parse.Error
		if errors.As(err, &at) {
			return nil, errSyntax{at.Pos.Line, at.Message + " near '" + at.Token + "'"}
		}
		return nil, err
	}
	defer func() {
		if e := recover(); e != nil {
			bad, is := e.(errSyntax)
			if !is {
				panic(e)
			}
			p, err = nil, bad
		}
	}()
	main := &scope{body: &body{variadic: true}, up: []upvalue{{name: globals}}, looked: new(int)}
	main.body.block = main.block(chunk)
	return &Program{main.body}, nil
}

// globals names the upvalue that holds the globals table. It is not a valid Lua identifier.
const globals = "(globals)"

func (s *scope) declare(name string) *local {
	v := &local{name: name, slot: s.body.slots, captured: &s.body.captured}
	s.body.slots++
	s.body.captured = append(s.body.captured, false)
	s.names = append(s.names, v)
	return v
}

// within runs compile in a new block scope.
func (s *scope) within(line int, compile func()) {
	if s.depth++; s.depth > maxNested {
		panic(errSyntax{line, "chunk has too many syntax levels"})
	}
	if *s.looked > maxLooked {
		panic(errSyntax{line, "chunk has too many variables"})
	}
	seen := len(s.names)
	compile()
	s.names = s.names[:seen]
	s.depth--
}

// weigh runs compile for one syntax node, and returns the steps that the node costs for its size.
// A small node is free, and counts toward the size of its parent.
func (s *scope) weigh(compile func()) (steps int) {
	const small = 32
	outer := s.nodes
	s.nodes = 1
	if compile(); s.nodes < small {
		s.nodes += outer
		return 0
	}
	steps, s.nodes = s.nodes/4, outer
	return steps
}

// local returns the variable of that name in this function, or nil.
func (s *scope) local(name string) *local {
	*s.looked += len(s.names)
	for i := len(s.names) - 1; i >= 0; i-- {
		if s.names[i].name == name {
			return s.names[i]
		}
	}
	return nil
}

// upvalue returns the upvalue index of an enclosing function's variable, or -1.
func (s *scope) upvalue(name string) int {
	*s.looked += len(s.up) + 1
	for i, u := range s.up {
		if u.name == name {
			return i
		}
	}
	if s.parent == nil {
		return -1
	}
	if v := s.parent.local(name); v != nil {
		(*v.captured)[v.slot] = true
		s.up = append(s.up, upvalue{name, true, v.slot})
		return len(s.up) - 1
	}
	i := s.parent.upvalue(name)
	if i < 0 {
		return -1
	}
	s.up = append(s.up, upvalue{name, false, i})
	return len(s.up) - 1
}

// function compiles a closure over the variables of s.
func (s *scope) function(e *ast.FunctionExpr, self bool) expr {
	params := e.ParList.Names
	if self {
		params = append([]string{"self"}, params...)
	}
	inner := &scope{parent: s, body: &body{params: len(params), variadic: e.ParList.HasVargs}, depth: s.depth, looked: s.looked}
	for _, name := range params {
		inner.declare(name)
	}
	inner.within(e.Line(), func() { inner.body.block = inner.block(e.Stmts) })
	return func(f *frame) Value {
		f.use(2 + len(inner.up)/4)
		fn := &Function{body: inner.body, up: make([]*cell, len(inner.up))}
		for i, u := range inner.up {
			if u.own {
				fn.up[i] = f.vars[u.from].(*cell)
			} else {
				fn.up[i] = f.up[u.from]
			}
		}
		return fn
	}
}

// set returns a function that initializes the variable.
func (v *local) set() func(f *frame, value Value) {
	return func(f *frame, value Value) {
		if (*v.captured)[v.slot] {
			f.vars[v.slot] = &cell{value}
		} else {
			f.vars[v.slot] = value
		}
	}
}
