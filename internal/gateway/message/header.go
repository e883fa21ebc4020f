package message

import (
	"net/http"
	"strings"
)

// HTTP adapts an http.Header to Header.
type HTTP http.Header

// Get implements Header.
func (h HTTP) Get(name string) string { return http.Header(h).Get(name) }

// Values implements Header.
func (h HTTP) Values(name string) []string { return http.Header(h).Values(name) }

// Set implements Header.
func (h HTTP) Set(name, value string) { http.Header(h).Set(name, clean(value)) }

// Add implements Header.
func (h HTTP) Add(name, value string) { http.Header(h).Add(name, clean(value)) }

// Del implements Header.
func (h HTTP) Del(name string) { http.Header(h).Del(name) }

// DelFunc implements Header.
func (h HTTP) DelFunc(drop func(name string) bool) {
	for name := range h {
		if drop(name) {
			delete(h, name)
		}
	}
}

// Each implements Header.
func (h HTTP) Each(yield func(name, value string) bool) {
	for name, values := range h {
		for _, v := range values {
			if !yield(name, v) {
				return
			}
		}
	}
}

// Fields is a Header stored as a list, in wire order.
type Fields []Field

// Field is one header line.
type Field struct{ Name, Value string }

// is reports whether two header names are equal, ignoring case.
func is(name, want string) bool { return len(name) == len(want) && strings.EqualFold(name, want) }

// Get implements Header.
func (f *Fields) Get(name string) string {
	for i := range *f {
		if is((*f)[i].Name, name) {
			return (*f)[i].Value
		}
	}
	return ""
}

// Values implements Header.
func (f *Fields) Values(name string) (values []string) {
	for i := range *f {
		if is((*f)[i].Name, name) {
			values = append(values, (*f)[i].Value)
		}
	}
	return values
}

// Set implements Header. An existing field keeps its position; a new one is appended.
func (f *Fields) Set(name, value string) {
	for i := range *f {
		if is((*f)[i].Name, name) {
			(*f)[i].Value = clean(value)
			rest := (*f)[i+1:]
			rest.Del(name)
			*f = (*f)[:i+1+len(rest)]
			return
		}
	}
	f.Add(name, value)
}

// Add implements Header.
func (f *Fields) Add(name, value string) { *f = append(*f, Field{name, clean(value)}) }

// Del implements Header.
func (f *Fields) Del(name string) { f.DelFunc(func(have string) bool { return is(have, name) }) }

// DelFunc implements Header.
func (f *Fields) DelFunc(drop func(name string) bool) {
	kept := (*f)[:0]
	for _, one := range *f {
		if !drop(one.Name) {
			kept = append(kept, one)
		}
	}
	*f = kept
}

// Each implements Header.
func (f *Fields) Each(yield func(name, value string) bool) {
	for i := range *f {
		if !yield((*f)[i].Name, (*f)[i].Value) {
			return
		}
	}
}

// Append appends the fields as lines of HTTP/1.
func (f *Fields) Append(to []byte) []byte {
	for i := range *f {
		to = append(to, (*f)[i].Name...)
		to = append(to, ": "...)
		to = append(to, (*f)[i].Value...)
		to = append(to, "\r\n"...)
	}
	return to
}

// clean replaces each byte that is invalid in a field value (RFC 9110 §5.5) with a space.
func clean(value string) string {
	for i := range len(value) {
		if !inValue(value[i]) {
			b := []byte(value)
			for j := range b {
				if !inValue(b[j]) {
					b[j] = ' '
				}
			}
			return string(b)
		}
	}
	return value
}

func inValue(c byte) bool { return c >= ' ' && c != 0x7f || c == '\t' }
