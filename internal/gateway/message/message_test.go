package message

import (
	"net/http"
	"net/url"
	"reflect"
	"slices"
	"strings"
	"testing"
)

// Both Header implementations behave the same.
func TestHeaders(t *testing.T) {
	for _, h := range []Header{HTTP{}, &Fields{}} {
		h.Add("X-A", "1")
		h.Add("X-B", "b\r\nX-C: forged")
		h.Add("X-A", "2")
		if got := h.Values("x-a"); !slices.Equal(got, []string{"1", "2"}) || h.Get("X-B") != "b  X-C: forged" || h.Get("X-C") != "" {
			t.Errorf("%T: %q, %q", h, got, h.Get("X-B"))
		}
		h.Set("X-A", "3")
		h.Set("X-D", "\x00é\t")
		if got := h.Values("X-A"); !slices.Equal(got, []string{"3"}) || h.Get("x-d") != " é\t" {
			t.Errorf("%T: %q, %q", h, got, h.Get("X-D"))
		}
		h.Del("x-b")
		h.DelFunc(func(name string) bool { return strings.EqualFold(name, "X-D") })
		n := 0
		for name, value := range h.Each {
			if n++; name != "X-A" || value != "3" {
				t.Errorf("%T: left %s: %s", h, name, value)
			}
		}
		if n != 1 {
			t.Errorf("%T: %d fields are left", h, n)
		}
	}
}

// FuzzRequest checks that cookies and query parameters are parsed as by net/http and net/url.
func FuzzRequest(f *testing.F) {
	f.Add("a=1; sid=x y; sid=\"z\"", "sid=1&sid=%2&sid=%20;&sid=+")
	f.Add("sid=\"; sid = 2;sid", "%73id=3&&=")
	f.Fuzz(func(t *testing.T, cookie, query string) {
		h := http.Header{"Cookie": {cookie}}
		r := Request{Query: query, Header: HTTP(h)}
		want := ""
		if c, err := (&http.Request{Header: h}).Cookie("sid"); err == nil {
			want = c.Value
		}
		if got := r.Cookie("sid"); got != want {
			t.Errorf("cookie %q: %q, want %q", cookie, got, want)
		}
		values, _ := url.ParseQuery(query)
		if got := r.QueryValues("sid"); !reflect.DeepEqual(got, values["sid"]) {
			t.Errorf("query %q: %q, want %q", query, got, values["sid"])
		}
	})
}
