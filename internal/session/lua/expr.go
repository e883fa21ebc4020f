package lua

import (
	"math"
	"slices"
	"strings"

	"github.com/yuin/gopher-lua/ast"
)

func (s *scope) expr(e ast.Expr) expr { return nested(s, e, s.one) }

// nested compiles e one level deeper. All recursion of expressions must pass through it.
func nested[T any, F ~func(*frame) T](s *scope, e ast.Expr, compile func(ast.Expr) F) F {
	var out F
	steps := s.weigh(func() { s.within(e.Line(), func() { out = compile(e) }) })
	return charged(out, steps)
}

// charged returns run with a cost in steps.
func charged[T any, F ~func(*frame) T](run F, steps int) F {
	if steps == 0 {
		return run
	}
	return func(f *frame) T { f.use(steps); return run(f) }
}

// one compiles a single-valued expression.
func (s *scope) one(e ast.Expr) expr {
	switch e := e.(type) {
	case *ast.NilExpr:
		return func(*frame) Value { return nil }
	case *ast.TrueExpr:
		return func(*frame) Value { return true }
	case *ast.FalseExpr:
		return func(*frame) Value { return false }
	case *ast.NumberExpr:
		n, ok := parseNumber(e.Value)
		if !ok {
			panic(errSyntax{e.Line(), "malformed number near '" + e.Value + "'"})
		}
		return constant(n)
	case *ast.StringExpr:
		return constant(e.Value)
	case *ast.IdentExpr:
		return s.variable(e)
	case *ast.AttrGetExpr:
		object, key, what := s.expr(e.Object), s.expr(e.Key), s.describe(e.Object)
		return func(f *frame) Value { return f.field(object(f), key(f), e.Line(), what) }
	case *ast.TableExpr:
		return s.table(e)
	case *ast.FunctionExpr:
		return s.function(e, false)
	case *ast.Comma3Expr, *ast.FuncCallExpr:
		all := s.many(e)
		return func(f *frame) Value { return at(all(f), 0) }
	}
	return s.operation(e)
}

func constant(v Value) expr { return func(*frame) Value { return v } }

func (s *scope) operation(e ast.Expr) expr {
	switch e := e.(type) {
	case *ast.LogicalOpExpr:
		a, b, or := s.expr(e.Lhs), s.expr(e.Rhs), e.Operator == "or"
		return func(f *frame) Value {
			if v := a(f); truth(v) == or {
				return v
			}
			return b(f)
		}
	case *ast.RelationalOpExpr:
		return s.relation(e)
	case *ast.StringConcatOpExpr:
		return s.concat(e)
	case *ast.ArithmeticOpExpr:
		a, b, op := s.expr(e.Lhs), s.expr(e.Rhs), operators[e.Operator]
		what := [2]string{s.describe(e.Lhs), s.describe(e.Rhs)}
		return func(f *frame) Value { return f.arithmetic(op, a(f), b(f), e.Line(), what) }
	case *ast.UnaryMinusOpExpr:
		a, what := s.expr(e.Expr), s.describe(e.Expr)
		return func(f *frame) Value { v := a(f); return f.arithmetic(minus, v, v, e.Line(), [2]string{what, what}) }
	case *ast.UnaryNotOpExpr:
		a := s.expr(e.Expr)
		return func(f *frame) Value { return !truth(a(f)) }
	case *ast.UnaryLenOpExpr:
		a, what := s.expr(e.Expr), s.describe(e.Expr)
		return func(f *frame) Value { return f.length(a(f), e.Line(), what) }
	}
	panic(errSyntax{e.Line(), "syntax error"})
}

func (s *scope) variable(e *ast.IdentExpr) expr {
	if v := s.local(e.Value); v != nil {
		return func(f *frame) Value {
			if (*v.captured)[v.slot] {
				return f.vars[v.slot].(*cell).v
			}
			return f.vars[v.slot]
		}
	}
	if i := s.upvalue(e.Value); i >= 0 {
		return func(f *frame) Value { return f.up[i].v }
	}
	i, name := s.upvalue(globals), Value(e.Value)
	return func(f *frame) Value { f.chargeRead(name); return f.up[i].v.(*Table).Get(name) }
}

// describe returns a description of e for error messages, as a format string that takes the value's
// type.
func (s *scope) describe(e ast.Expr) string {
	switch e := e.(type) {
	case *ast.IdentExpr:
		switch {
		case s.local(e.Value) != nil:
			return "local '" + e.Value + "' (a %s value)"
		case s.upvalue(e.Value) >= 0:
			return "upvalue '" + e.Value + "' (a %s value)"
		}
		return "global '" + e.Value + "' (a %s value)"
	case *ast.AttrGetExpr:
		if key, ok := e.Key.(*ast.StringExpr); ok {
			return "field '" + strings.ReplaceAll(key.Value, "%", "%%") + "' (a %s value)"
		}
		return "field '?' (a %s value)"
	case *ast.FuncCallExpr:
		if e.Receiver != nil {
			return "method '" + e.Method + "' (a %s value)"
		}
	}
	return "a %s value"
}

// table is a constructor: {1, x = 2, ["y"] = 3, …}.
func (s *scope) table(e *ast.TableExpr) expr {
	var listed []ast.Expr
	var keys, values []expr
	for _, field := range e.Fields {
		if field.Key == nil {
			listed = append(listed, field.Value)
			continue
		}
		keys, values = append(keys, s.expr(field.Key)), append(values, s.expr(field.Value))
	}
	list := s.list(listed)
	return func(f *frame) Value {
		listed := list(f)
		f.use(2 + 2*len(keys) + len(listed)/4)
		t := NewTable(slices.Clone(listed)...)
		for i := range keys {
			key, value := keys[i](f), values[i](f)
			if at, ok := index(key); !ok || at >= len(listed) {
				f.setRaw(t, key, value, e.Line())
			}
		}
		return t
	}
}

// list compiles expressions of which the last may have many values.
func (s *scope) list(all []ast.Expr) many {
	if len(all) == 0 {
		return func(*frame) []Value { return nil }
	}
	last := all[len(all)-1]
	var first []expr
	for _, e := range all[:len(all)-1] {
		first = append(first, s.expr(e))
	}
	if !hasMany(last) {
		first = append(first, s.expr(last))
		return func(f *frame) []Value {
			out := make([]Value, len(first))
			for i, e := range first {
				out[i] = e(f)
			}
			return out
		}
	}
	rest := nested(s, last, s.many)
	if len(first) == 0 {
		return rest
	}
	return func(f *frame) []Value {
		out := make([]Value, len(first))
		for i, e := range first {
			out[i] = e(f)
		}
		more := rest(f)
		f.use(len(more) / 4)
		return append(out, more...)
	}
}

func hasMany(e ast.Expr) bool {
	switch e := e.(type) {
	case *ast.Comma3Expr:
		return !e.AdjustRet
	case *ast.FuncCallExpr:
		return !e.AdjustRet
	}
	return false
}

// many compiles a call, or "...", with all its values.
func (s *scope) many(e ast.Expr) many {
	call, is := e.(*ast.FuncCallExpr)
	if !is {
		if !s.body.variadic {
			panic(errSyntax{e.Line(), "cannot use '...' outside a vararg function near '...'"})
		}
		return func(f *frame) []Value { return f.varargs }
	}
	args := s.list(call.Args)
	if call.Receiver != nil {
		object, what, name := s.expr(call.Receiver), s.describe(call.Receiver), s.describe(call)
		return func(f *frame) []Value {
			self := object(f)
			fn := f.field(self, call.Method, e.Line(), what)
			return f.apply(fn, append([]Value{self}, args(f)...), e.Line(), name)
		}
	}
	fn, what := s.expr(call.Func), s.describe(call.Func)
	return func(f *frame) []Value {
		called := fn(f)
		return f.apply(called, args(f), e.Line(), what)
	}
}

func (s *scope) relation(e *ast.RelationalOpExpr) expr {
	a, b, line := s.expr(e.Lhs), s.expr(e.Rhs), e.Line()
	switch e.Operator {
	case "==":
		return func(f *frame) Value { return f.equal(a(f), b(f)) }
	case "~=":
		return func(f *frame) Value { return !f.equal(a(f), b(f)) }
	case "<":
		return func(f *frame) Value { return f.less(a(f), b(f), line) }
	case ">":
		return func(f *frame) Value { x, y := a(f), b(f); return f.less(y, x, line) }
	case "<=":
		return func(f *frame) Value { return f.lessEqual(a(f), b(f), line) }
	}
	return func(f *frame) Value { x, y := a(f), b(f); return f.lessEqual(y, x, line) }
}

// concat compiles a chain a..b..c as one operation, because its syntax tree is as deep as it is
// long.
func (s *scope) concat(e *ast.StringConcatOpExpr) expr {
	var parts []expr
	var what []string
	line := e.Line()
	for {
		parts, what = append(parts, s.expr(e.Lhs)), append(what, s.describe(e.Lhs))
		next, again := e.Rhs.(*ast.StringConcatOpExpr)
		if !again {
			break
		}
		e = next
	}
	parts, what = append(parts, s.expr(e.Rhs)), append(what, s.describe(e.Rhs))
	return func(f *frame) Value {
		values := make([]Value, len(parts))
		for i, part := range parts {
			values[i] = part(f)
		}
		return f.concat(values, what, line)
	}
}

// operator is an arithmetic operator and the name of its metamethod.
type operator struct {
	event string
	of    func(a, b float64) float64
}

var (
	minus     = operator{"__unm", func(a, _ float64) float64 { return -a }}
	operators = map[string]operator{
		"+": {"__add", func(a, b float64) float64 { return a + b }},
		"-": {"__sub", func(a, b float64) float64 { return a - b }},
		"*": {"__mul", func(a, b float64) float64 { return a * b }},
		"/": {"__div", func(a, b float64) float64 { return a / b }},
		"^": {"__pow", math.Pow},
		"%": {"__mod", func(a, b float64) float64 { return a - float64(math.Floor(a/b)*b) }},
	}
)
