package lua

import (
	"math"
	"strings"
)

// apply calls fn or its __call metamethod. what describes fn for error messages.
func (r *Run) apply(fn Value, args []Value, line int, what string) []Value {
	if f, ok := fn.(*Function); ok {
		return r.call(f, args, line)
	}
	if f, ok := r.metamethod(fn, "__call").(*Function); ok {
		return r.call(f, append([]Value{fn}, args...), line)
	}
	r.failAt(line, "attempt to call "+what, typeOf(fn))
	return nil
}

// metamethod returns v's metamethod with this name, or nil.
func (r *Run) metamethod(v Value, name string) Value {
	switch v := v.(type) {
	case *Table:
		if v.meta != nil {
			return v.meta.Get(name)
		}
	case string:
		if name == "__index" {
			return r.strings
		}
	}
	return nil
}

// maxIndirect limits the length of __index and __newindex chains.
const maxIndirect = 100

func (r *Run) field(object, key Value, line int, what string) Value {
	for range maxIndirect {
		r.use(1)
		r.chargeRead(key)
		t, is := object.(*Table)
		if is {
			if v := t.Get(key); v != nil || t.meta == nil {
				return v
			}
		}
		next := r.metamethod(object, "__index")
		switch next := next.(type) {
		case nil:
			if is {
				return nil
			}
			r.failAt(line, "attempt to index "+what, typeOf(object))
		case *Function:
			return at(r.call(next, []Value{object, key}, line), 0)
		}
		object = next
	}
	r.failAt(line, "loop in gettable")
	return nil
}

func (r *Run) setField(object, key, value Value, line int, what string) {
	for range maxIndirect {
		r.use(2)
		r.chargeRead(key)
		t, is := object.(*Table)
		if is && (t.meta == nil || t.Get(key) != nil) {
			r.setRaw(t, key, value, line)
			return
		}
		next := r.metamethod(object, "__newindex")
		switch next := next.(type) {
		case nil:
			if !is {
				r.failAt(line, "attempt to index "+what, typeOf(object))
			}
			r.setRaw(t, key, value, line)
			return
		case *Function:
			r.call(next, []Value{object, key, value}, line)
			return
		}
		object = next
	}
	r.failAt(line, "loop in settable")
}

func (r *Run) setRaw(t *Table, key, value Value, line int) {
	if n, is := key.(float64); key == nil || is && math.IsNaN(n) {
		r.failAt(line, "table index is %s", map[bool]string{true: "NaN", false: "nil"}[is])
	}
	r.chargeRead(key)
	t.Set(key, value)
}

// binary calls the metamethod of a or b for event, and reports whether either has one.
func (r *Run) binary(event string, a, b Value, line int) (Value, bool) {
	f := r.metamethod(a, event)
	if f == nil {
		f = r.metamethod(b, event)
	}
	if f == nil {
		return nil, false
	}
	return at(r.apply(f, []Value{a, b}, line, "a %s value"), 0), true
}

func (r *Run) arithmetic(op operator, a, b Value, line int, what [2]string) Value {
	r.use(1)
	x, ok1 := r.numberOf(a)
	y, ok2 := r.numberOf(b)
	if ok1 && ok2 {
		return op.of(x, y)
	}
	if v, ok := r.binary(op.event, a, b, line); ok {
		return v
	}
	if ok1 {
		a, what[0] = b, what[1]
	}
	r.failAt(line, "attempt to perform arithmetic on "+what[0], typeOf(a))
	return nil
}

func (r *Run) length(v Value, line int, what string) Value {
	switch v := v.(type) {
	case string:
		return float64(len(v))
	case *Table:
		return float64(v.Len())
	}
	r.failAt(line, "attempt to get length of "+what, typeOf(v))
	return nil
}

func (r *Run) equal(a, b Value) bool {
	r.use(1)
	r.chargeRead(a)
	if a == b {
		return true
	}
	x, ok1 := a.(*Table)
	y, ok2 := b.(*Table)
	if !ok1 || !ok2 {
		return false
	}
	f := r.metamethod(x, "__eq")
	return f != nil && f == r.metamethod(y, "__eq") && truth(at(r.apply(f, []Value{a, b}, 0, "a %s value"), 0))
}

// compare compares two numbers or two strings. ok is false for other values. NaN is neither less
// nor equal.
func (r *Run) compare(a, b Value) (less, equal, ok bool) {
	r.use(1)
	switch x := a.(type) {
	case float64:
		y, is := b.(float64)
		return x < y, x == y, is
	case string:
		y, is := b.(string)
		r.use(min(len(x), len(y)) / bytesPerStep)
		return x < y, x == y, is
	}
	return false, false, false
}

func (r *Run) less(a, b Value, line int) bool {
	less, _, ok := r.compare(a, b)
	if ok {
		return less
	}
	if v, ok := r.binary("__lt", a, b, line); ok {
		return truth(v)
	}
	r.incomparable(a, b, line)
	return false
}

func (r *Run) lessEqual(a, b Value, line int) bool {
	less, equal, ok := r.compare(a, b)
	if ok {
		return less || equal
	}
	if v, ok := r.binary("__le", a, b, line); ok {
		return truth(v)
	}
	if v, ok := r.binary("__lt", b, a, line); ok {
		return !truth(v)
	}
	r.incomparable(a, b, line)
	return false
}

func (r *Run) incomparable(a, b Value, line int) {
	x, y := typeOf(a), typeOf(b)
	if x == y {
		r.failAt(line, "attempt to compare two %s values", x)
	}
	r.failAt(line, "attempt to compare %s with %s", x, y)
}

// concat concatenates values from right to left, as a..b..c does. Adjacent strings and numbers are
// joined in one step.
func (r *Run) concat(values []Value, what []string, line int) Value {
	r.use(len(values))
	for len(values) > 1 {
		from, size := len(values), 0
		for from > 0 {
			text, ok := stringOf(values[from-1])
			if !ok {
				break
			}
			size += len(text)
			from--
		}
		if n := len(values); from < n-1 {
			values = append(values[:from], r.join(values[from:], size))
			continue
		}
		a, b := values[len(values)-2], values[len(values)-1]
		v, ok := r.binary("__concat", a, b, line)
		if !ok {
			i := len(values) - 2
			if _, ok := stringOf(a); ok {
				i++
			}
			r.failAt(line, "attempt to concatenate "+what[i], typeOf(values[i]))
		}
		values = append(values[:len(values)-2], v)
	}
	return values[0]
}

// join concatenates strings and numbers whose total length is size.
func (r *Run) join(values []Value, size int) string {
	r.Touch(size)
	var b strings.Builder
	b.Grow(size)
	for _, v := range values {
		text, _ := stringOf(v)
		b.WriteString(text)
	}
	return b.String()
}
