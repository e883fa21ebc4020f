package lua

import (
	"errors"
	"fmt"
	"strings"

	"github.com/yuin/gopher-lua/ast"
	"github.com/yuin/gopher-lua/parse"
)

// Program is a script that is ready to run, as often as it is to and in several runs at once.
type Program struct{ main *body }

// body is what a function of a script does.
type body struct {
	params int
	more   bool // it takes others: ...
	slots  int  // of its variables
	caught []bool
	block  block
}

// frame is one call of a body.
type frame struct {
	*Run
	vars []Value // a *cell for one that inner functions have, too
	up   []*cell
	more []Value
	out  []Value
}

// cell is a variable that several functions have.
type cell struct{ v Value }

type (
	expr  func(f *frame) Value
	many  func(f *frame) []Value
	block []func(f *frame) way
)

// way is how it goes on after a statement.
type way int

const (
	on way = iota
	broken
	returned
)

func (b block) run(f *frame) way {
	for _, s := range b {
		f.use(1)
		if w := s(f); w != on {
			return w
		}
	}
	return on
}

func (b *body) call(r *Run, fn *Function, args []Value) []Value {
	f := &frame{Run: r, vars: make([]Value, b.slots), up: fn.up}
	r.use(b.slots / 4)
	copy(f.vars[:b.params], args)
	if b.more && len(args) > b.params {
		f.more = args[b.params:]
	}
	for i := range b.params {
		if b.caught[i] {
			f.vars[i] = &cell{f.vars[i]}
		}
	}
	b.block.run(f)
	return f.out
}

// scope is a function that is being compiled.
type scope struct {
	around *scope
	names  []*local // in sight, the innermost last
	body   *body
	up     []upvalue
	depth  int // of what is within what
}

type local struct {
	name   string
	slot   int
	caught *[]bool // by slot: an inner function has it, too
}

// upvalue is a variable of a function around: one of the next one's own, or of its upvalues.
type upvalue struct {
	name string
	own  bool
	from int
}

// maxNested is how deep a text may be nested.
const maxNested = 200

// errSyntax is a text that does not compile, with the line.
type errSyntax struct {
	line int
	text string
}

func (e errSyntax) Error() string { return fmt.Sprintf("user_script:%d: %s", e.line, e.text) }

// Compile makes a Program of a text.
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
	main := &scope{body: &body{more: true}, up: []upvalue{{name: globals}}}
	main.body.block = main.block(chunk)
	return &Program{main.body}, nil
}

// globals is the name of the variable that has them: none that a script could write.
const globals = "(globals)"

func (s *scope) declare(name string) *local {
	v := &local{name: name, slot: s.body.slots, caught: &s.body.caught}
	s.body.slots++
	s.body.caught = append(s.body.caught, false)
	s.names = append(s.names, v)
	return v
}

// within compiles a block that has variables of its own.
func (s *scope) within(line int, compile func()) {
	if s.depth++; s.depth > maxNested {
		panic(errSyntax{line, "chunk has too many syntax levels"})
	}
	seen := len(s.names)
	compile()
	s.names = s.names[:seen]
	s.depth--
}

// local returns the variable of that name in this function, or nil.
func (s *scope) local(name string) *local {
	for i := len(s.names) - 1; i >= 0; i-- {
		if s.names[i].name == name {
			return s.names[i]
		}
	}
	return nil
}

// upvalue returns the place of a variable of a function around, or -1.
func (s *scope) upvalue(name string) int {
	for i, u := range s.up {
		if u.name == name {
			return i
		}
	}
	if s.around == nil {
		return -1
	}
	if v := s.around.local(name); v != nil {
		(*v.caught)[v.slot] = true
		s.up = append(s.up, upvalue{name, true, v.slot})
		return len(s.up) - 1
	}
	i := s.around.upvalue(name)
	if i < 0 {
		return -1
	}
	s.up = append(s.up, upvalue{name, false, i})
	return len(s.up) - 1
}

// function compiles a function, which has the variables of s.
func (s *scope) function(e *ast.FunctionExpr, self bool) expr {
	params := e.ParList.Names
	if self {
		params = append([]string{"self"}, params...)
	}
	inner := &scope{around: s, body: &body{params: len(params), more: e.ParList.HasVargs}, depth: s.depth}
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

// set returns what gives a new variable its first value.
func (v *local) set() func(f *frame, value Value) {
	return func(f *frame, value Value) {
		if (*v.caught)[v.slot] {
			f.vars[v.slot] = &cell{value}
		} else {
			f.vars[v.slot] = value
		}
	}
}
