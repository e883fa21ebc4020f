package lua

import (
	"github.com/yuin/gopher-lua/ast"
)

func (s *scope) block(stmts []ast.Stmt) block {
	b := make(block, 0, len(stmts))
	for _, stmt := range stmts {
		var run func(*frame) flow
		outer := s.nodes
		steps := s.weigh(func() { run = s.stmt(stmt) })
		s.nodes = outer // the step of a statement pays for a small one
		b = append(b, charged(run, steps))
	}
	return b
}

// inner compiles a block in a new scope that first declares names.
func (s *scope) inner(line int, stmts []ast.Stmt, names ...string) (b block, set func(*frame, []Value)) {
	s.within(line, func() {
		set = s.declareAll(names)
		b = s.block(stmts)
	})
	return b, set
}

// declareAll declares variables and returns a function that initializes them.
func (s *scope) declareAll(names []string) func(*frame, []Value) {
	var sets []func(*frame, Value)
	for _, name := range names {
		sets = append(sets, s.declare(name).set())
	}
	return func(f *frame, values []Value) {
		f.use(len(sets) / 8)
		for i, set := range sets {
			set(f, at(values, i))
		}
	}
}

func at(values []Value, i int) Value {
	if i < len(values) {
		return values[i]
	}
	return nil
}

func (s *scope) stmt(stmt ast.Stmt) func(*frame) flow {
	switch stmt := stmt.(type) {
	case *ast.AssignStmt:
		return s.assign(stmt.Lhs, s.list(stmt.Rhs))
	case *ast.LocalAssignStmt:
		return s.locals(stmt)
	case *ast.FuncCallStmt:
		call := s.many(stmt.Expr)
		return func(f *frame) flow { call(f); return flowNext }
	case *ast.DoBlockStmt:
		b, _ := s.inner(stmt.Line(), stmt.Stmts)
		return b.run
	case *ast.WhileStmt:
		cond := s.expr(stmt.Condition)
		b, _ := s.inner(stmt.Line(), stmt.Stmts)
		return loop(func(f *frame) (bool, flow) {
			if !truth(cond(f)) {
				return false, flowNext
			}
			return true, b.run(f)
		})
	case *ast.RepeatStmt:
		return s.repeat(stmt)
	case *ast.IfStmt:
		return s.branch(stmt)
	case *ast.NumberForStmt:
		return s.numericFor(stmt)
	case *ast.GenericForStmt:
		return s.genericFor(stmt)
	case *ast.FuncDefStmt:
		return s.define(stmt)
	case *ast.ReturnStmt:
		values := s.list(stmt.Exprs)
		return func(f *frame) flow { f.out = values(f); return flowReturn }
	case *ast.BreakStmt:
		return func(*frame) flow { return flowBreak }
	}
	panic(errSyntax{stmt.Line(), "goto is not of this version of Lua"})
}

// loop repeats step until it reports false, breaks or returns.
func loop(step func(*frame) (goOn bool, w flow)) func(*frame) flow {
	return func(f *frame) flow {
		for {
			f.use(1)
			switch goOn, w := step(f); {
			case w == flowReturn:
				return flowReturn
			case w == flowBreak || !goOn:
				return flowNext
			}
		}
	}
}

func (s *scope) repeat(stmt *ast.RepeatStmt) func(*frame) flow {
	var b block
	var cond expr
	s.within(stmt.Line(), func() {
		b = s.block(stmt.Stmts)
		cond = s.expr(stmt.Condition) // sees the block's variables
	})
	return loop(func(f *frame) (bool, flow) {
		if w := b.run(f); w != flowNext {
			return false, w
		}
		return !truth(cond(f)), flowNext
	})
}

// branch is an if with all its elseifs.
func (s *scope) branch(stmt *ast.IfStmt) func(*frame) flow {
	var conds []expr
	var then []block
	for {
		conds = append(conds, s.expr(stmt.Condition))
		b, _ := s.inner(stmt.Line(), stmt.Then)
		then = append(then, b)
		next, again := (*ast.IfStmt)(nil), false
		if len(stmt.Else) == 1 {
			next, again = stmt.Else[0].(*ast.IfStmt)
		}
		if !again {
			break
		}
		stmt = next
	}
	otherwise, _ := s.inner(stmt.Line(), stmt.Else)
	return func(f *frame) flow {
		for i, cond := range conds {
			if truth(cond(f)) {
				return then[i].run(f)
			}
		}
		return otherwise.run(f)
	}
}

func (s *scope) numericFor(stmt *ast.NumberForStmt) func(*frame) flow {
	from, to, by := s.expr(stmt.Init), s.expr(stmt.Limit), expr(func(*frame) Value { return 1.0 })
	if stmt.Step != nil {
		by = s.expr(stmt.Step)
	}
	b, set := s.inner(stmt.Line(), stmt.Stmts, stmt.Name)
	return func(f *frame) flow {
		var n [3]float64
		for i, part := range []expr{from, to, by} {
			var ok bool
			if n[i], ok = f.numberOf(part(f)); !ok {
				f.failAt(stmt.Line(), "'for' %s must be a number", [...]string{"initial value", "limit", "step"}[i])
			}
		}
		i, last, step := n[0], n[1], n[2]
		return loop(func(f *frame) (bool, flow) {
			if step > 0 && i > last || step <= 0 && i < last || i != i {
				return false, flowNext
			}
			set(f, []Value{i})
			i += step
			return true, b.run(f)
		})(f)
	}
}

func (s *scope) genericFor(stmt *ast.GenericForStmt) func(*frame) flow {
	values := s.list(stmt.Exprs)
	b, set := s.inner(stmt.Line(), stmt.Stmts, stmt.Names...)
	return func(f *frame) flow {
		over := values(f)
		next, state, last := at(over, 0), at(over, 1), at(over, 2)
		return loop(func(f *frame) (bool, flow) {
			got := f.apply(next, []Value{state, last}, stmt.Line(), "a %s value")
			if len(got) == 0 || got[0] == nil {
				return false, flowNext
			}
			last = got[0]
			set(f, got)
			return true, b.run(f)
		})(f)
	}
}

// locals compiles a local declaration. A local function can refer to itself.
func (s *scope) locals(stmt *ast.LocalAssignStmt) func(*frame) flow {
	if len(stmt.Names) == 1 && len(stmt.Exprs) == 1 {
		if fn, is := stmt.Exprs[0].(*ast.FunctionExpr); is {
			v := s.declare(stmt.Names[0])
			set, value, change := v.set(), s.function(fn, false), s.change(&ast.IdentExpr{Value: v.name})
			return func(f *frame) flow {
				set(f, nil)
				change(f)(value(f))
				return flowNext
			}
		}
		value := s.expr(stmt.Exprs[0])
		set := s.declare(stmt.Names[0]).set()
		return func(f *frame) flow { set(f, value(f)); return flowNext }
	}
	values := s.list(stmt.Exprs)
	set := s.declareAll(stmt.Names)
	return func(f *frame) flow { set(f, values(f)); return flowNext }
}

// define is function a.b:c() … end.
func (s *scope) define(stmt *ast.FuncDefStmt) func(*frame) flow {
	to := stmt.Name.Func
	if to == nil {
		key := &ast.StringExpr{Value: stmt.Name.Method}
		get := &ast.AttrGetExpr{Object: stmt.Name.Receiver, Key: key}
		get.SetLine(stmt.Line())
		to = get
	}
	value := s.function(stmt.Func, stmt.Name.Func == nil)
	return s.assign([]ast.Expr{to}, func(f *frame) []Value { return []Value{value(f)} })
}

func (s *scope) assign(to []ast.Expr, values many) func(*frame) flow {
	if len(to) == 1 {
		change := s.change(to[0])
		return func(f *frame) flow {
			set := change(f)
			set(at(values(f), 0))
			return flowNext
		}
	}
	var changes []func(*frame) func(Value)
	for _, e := range to {
		changes = append(changes, s.change(e))
	}
	return func(f *frame) flow {
		sets := make([]func(Value), len(changes))
		for i, change := range changes { // evaluate all targets before assigning any
			sets[i] = change(f)
		}
		all := values(f)
		for i := len(sets) - 1; i >= 0; i-- {
			sets[i](at(all, i))
		}
		return flowNext
	}
}

// change compiles an assignment target. The result evaluates the target and returns a setter for
// it.
func (s *scope) change(e ast.Expr) func(*frame) func(Value) { return nested(s, e, s.target) }

func (s *scope) target(e ast.Expr) func(*frame) func(Value) {
	switch e := e.(type) {
	case *ast.IdentExpr:
		if v := s.local(e.Value); v != nil {
			return func(f *frame) func(Value) {
				return func(value Value) {
					if (*v.captured)[v.slot] {
						f.vars[v.slot].(*cell).v = value
					} else {
						f.vars[v.slot] = value
					}
				}
			}
		}
		if i := s.upvalue(e.Value); i >= 0 {
			return func(f *frame) func(Value) { return func(value Value) { f.up[i].v = value } }
		}
		i := s.upvalue(globals)
		return func(f *frame) func(Value) {
			return func(value Value) {
				f.use(1)
				f.chargeRead(e.Value)
				f.up[i].v.(*Table).Set(e.Value, value)
			}
		}
	case *ast.AttrGetExpr:
		object, key, what := s.expr(e.Object), s.expr(e.Key), s.describe(e.Object)
		return func(f *frame) func(Value) {
			o, k := object(f), key(f)
			return func(value Value) { f.setField(o, k, value, e.Line(), what) }
		}
	}
	panic(errSyntax{e.Line(), "syntax error"})
}
