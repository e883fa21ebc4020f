package affinity

import (
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/gateway/message"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// clock is a fake clock.
type clock struct{ now time.Time }

func (c *clock) at() time.Time { return c.now }

func TestSealedStateExpires(t *testing.T) {
	c := &clock{time.Unix(1_800_000_000, 5)}
	s := NewSealer("secret", "shop/web", "cart", time.Hour, c.at)
	cookie, err := s.seal("cart", true)
	if err != nil {
		t.Fatal(err)
	}
	if cookie.MaxAge != 3600 || !cookie.HttpOnly || !cookie.Secure || cookie.Path != "/" || cookie.SameSite != http.SameSiteLaxMode {
		t.Errorf("the cookie is %+v", cookie)
	}
	for _, after := range []time.Duration{0, time.Minute, 59 * time.Minute, time.Hour} {
		c.now = time.Unix(1_800_000_000, 5).Add(after)
		if text, err := s.open(cookie.Value); err != nil || text != "cart" {
			t.Errorf("after %s: %q, %v", after, text, err)
		}
	}
	c.now = c.now.Add(1)
	if text, err := s.open(cookie.Value); err == nil {
		t.Errorf("opened after its time: %q", text)
	}
	c.now = time.Unix(1_800_000_000, 5)
	for name, other := range map[string]*Sealer{
		"another secret":  NewSealer("secret2", "shop/web", "cart", time.Hour, c.at),
		"another service": NewSealer("secret", "shop/api", "cart", time.Hour, c.at),
	} {
		if text, err := other.open(cookie.Value); err == nil {
			t.Errorf("%s opens it: %q", name, text)
		}
	}
	if _, err := s.seal(strings.Repeat("x", MaxSealed+1), false); err == nil {
		t.Error("more than fits a cookie is sealed")
	}
	if full, err := s.seal(strings.Repeat("x", MaxSealed), true); err != nil || len(full.String()) > 4096 {
		t.Errorf("a full cookie has %d bytes, %v", len(full.String()), err)
	}
}

// Sessions in the legacy shared cookies are migrated, and no service adopts another's.
func TestLegacyCookies(t *testing.T) {
	const made, stuck = "ABCDEFGHIJKLMNOPQRSTUVWXYZ", "MTIzNDU2Nzg5"
	with := func(cookies ...string) *message.Request {
		return &message.Request{Header: message.HTTP{"Cookie": {strings.Join(cookies, "; ")}}}
	}
	by := holdfast.SessionName{Cookie: "holdfast_session.shop.web", Generate: true}
	owned := New(&holdfast.Sessions{Mode: holdfast.OwnedSessions, By: by, TTL: holdfast.Duration(time.Hour)}, nil, nil)
	for _, c := range []struct {
		cookies []string
		want    string // "": a new one
		tell    bool   // the client gets the service's own cookie
	}{
		{[]string{"holdfast_session=" + made}, made, true},
		{[]string{"holdfast_session=" + stuck}, "", true},
		{[]string{"holdfast_session=" + made, by.Cookie + "=own"}, "own", false},
		{nil, "", true},
	} {
		name, cookie, err := owned.Name(with(c.cookies...))
		if err != nil || name == "" || name == stuck || c.want != "" && name != c.want || c.tell != strings.HasPrefix(cookie, by.Cookie+"="+name+";") {
			t.Errorf("%q: session %q, cookie %q, %v", c.cookies, name, cookie, err)
		}
	}
	if _, made, _ := owned.Name(with()); !strings.Contains(made, "; Max-Age=34560000;") {
		t.Errorf("a client that comes again and again loses its session when its cookie ends: %s", made)
	}
	chosen := New(&holdfast.Sessions{Mode: holdfast.OwnedSessions, By: holdfast.SessionName{Cookie: "sid", Generate: true}}, nil, nil)
	if name, _, _ := chosen.Name(with("holdfast_session=" + made)); name == made {
		t.Error("a service whose cookie has a name that somebody chose took another's")
	}

	now := func() time.Time { return time.Unix(1_800_000_000, 0) }
	before, err := NewSealer("secret", "shop/web", "", time.Hour, now).seal("cart", false)
	if err != nil {
		t.Fatal(err)
	}
	sealed := New(&holdfast.Sessions{Mode: holdfast.SealedSessions}, nil, NewSealer("secret", "shop/web", "holdfast_sealed.shop.web", time.Hour, now))
	other := New(&holdfast.Sessions{Mode: holdfast.SealedSessions}, nil, NewSealer("secret", "shop/api", "holdfast_sealed.shop.api", time.Hour, now))
	in := with(before.Name + "=" + before.Value)
	for a, want := range map[*Affinity]struct {
		state   string
		cookies []string // set by the response
	}{
		sealed: {"cart", []string{"holdfast_sealed.shop.web=", "holdfast_sealed=;"}},
		other:  {"", []string{"holdfast_sealed.shop.api="}},
	} {
		out := message.HTTP{}
		a.Outgoing(out, in, "")
		if got := out.Get(SealedHeader); got != want.state {
			t.Errorf("%s: opened %q, want %q", a.sealer.service, got, want.state)
		}
		answer := message.HTTP{SealHeader: {"more"}}
		if err := a.EditResponse(answer, in, "r"); err != nil {
			t.Fatal(err)
		}
		got := answer.Values("Set-Cookie")
		if !slices.EqualFunc(got, want.cookies, strings.HasPrefix) {
			t.Errorf("%s: cookies %q, want %q", a.sealer.service, got, want.cookies)
		}
	}
}

// FuzzOpen checks that forged cookies are rejected and sealed ones round-trip.
func FuzzOpen(f *testing.F) {
	now := time.Unix(1_800_000_000, 0)
	s := NewSealer("secret", "shop/web", "cart", time.Hour, func() time.Time { return now })
	good, err := s.seal("cart", false)
	if err != nil {
		f.Fatal(err)
	}
	f.Add(good.Value, "cart")
	f.Add("", "")
	f.Add("a.b", "x\r\ny")
	f.Fuzz(func(t *testing.T, value, state string) {
		if text, err := s.open(value); err == nil && text != "cart" {
			t.Errorf("%q was opened: %q", value, text)
		}
		if state == "" || len(state) > MaxSealed {
			return
		}
		cookie, err := s.seal(state, false)
		if err != nil {
			t.Fatal(err)
		}
		if text, err := s.open(cookie.Value); err != nil || text != state {
			t.Errorf("%q came back as %q, %v", state, text, err)
		}
	})
}

// FuzzName checks that session names from arbitrary client input are harmless.
func FuzzName(f *testing.F) {
	f.Add("sid=x; y", "/a/b", "room=1", "Bearer e30.eyJzdWIiOiJhIn0.x")
	var all []*Affinity
	for _, by := range []holdfast.SessionName{
		{Cookie: "sid"}, {Query: "room"}, {Segment: 1}, {Segment: 9}, {Client: true}, {Header: "Cookie"},
	} {
		all = append(all, New(&holdfast.Sessions{By: by}, nil, nil))
	}
	f.Fuzz(func(t *testing.T, cookie, path, query, token string) {
		r, err := http.NewRequest(http.MethodGet, "http://h/", nil)
		if err != nil {
			t.Fatal(err)
		}
		r.URL.Path, r.URL.RawQuery, r.RemoteAddr = path, query, "192.0.2.1:5"
		r.Header = http.Header{"Cookie": {cookie}, "Authorization": {token}}
		in := holdfast.DatagramToken{At: len(path) % 8, Bytes: 1 + len(cookie)%8}
		datagrams := New(&holdfast.Sessions{By: holdfast.SessionName{Token: in}}, nil, nil)
		if name := datagrams.DatagramName(netip.AddrPort{}, string(in.In([]byte(query)))); (name == "") != (len(query) < in.At+in.Bytes) {
			t.Errorf("%+v of %q is %q", in, query, name)
		}
		for _, a := range all {
			first := a.nameOf(message.Of(r))
			if again := a.nameOf(message.Of(r)); again != first {
				t.Errorf("%+v: %q, then %q", a.spec.By, first, again)
			}
		}
	})
}
