package affinity

import (
	"cmp"
	"crypto/rand"
	"encoding/hex"
	"net/http"
	"net/netip"
	"net/url"
	"strings"
	"time"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/gateway/message"
	"github.com/holdfast/holdfast/internal/ownership"
)

// Name returns the name of a request's session; "" when it has none, and is any replica's. made is the cookie that the
// client gets when the gateway has just made the name; "": none.
func (a *Affinity) Name(r *message.Request) (name, made string, err error) {
	if a.spec.Mode == holdfast.SealedSessions {
		return "", "", nil
	}
	name = a.nameOf(r)
	known := name != ""
	if !known {
		name = a.formerName(r)
	}
	if len(name) > ownership.MaxName || strings.ContainsFunc(name, func(c rune) bool { return c < ' ' || c == 0x7f }) {
		return "", "", ownership.ErrName
	}
	if !known && a.spec.By.MadeHere && a.spec.Mode == holdfast.OwnedSessions {
		name = cmp.Or(name, rand.Text()) // that nobody guesses, and that is one word everywhere
		made = cookie(a.spec.By.Cookie, name, longest, r.Secure).String()
	}
	return name, made, nil
}

// Cookies that earlier versions kept the sessions of all services in. Two services on one host took each other's: each has a
// cookie of its own by now, and takes over what clients still have in these.
const (
	formerCookie = "holdfast_session"
	formerSealed = "holdfast_sealed"
)

// formerName returns what r's client has in formerCookie, if that may be this service's.
func (a *Affinity) formerName(r *message.Request) string {
	if !a.spec.By.MadeHere || !strings.HasPrefix(a.spec.By.Cookie, formerCookie+".") {
		return "" // somebody chose the cookie's name
	}
	name := r.Cookie(formerCookie)
	if a.spec.Mode == holdfast.OwnedSessions && len(name) != len(rand.Text()) {
		return "" // it says which replica of another service a session stuck to
	}
	return name
}

// longest is for how long browsers keep a cookie at the most. A session's name is told once, and the session lives for as long as it is
// used.
const longest = 400 * 24 * time.Hour

// cookie is one of the gateway's own. Without an age it lasts as long as the browser.
func cookie(name, value string, age time.Duration, secure bool) *http.Cookie {
	return &http.Cookie{
		Name: name, Value: value, Path: "/", MaxAge: int(age.Seconds()), HttpOnly: true, Secure: secure, SameSite: http.SameSiteLaxMode,
	}
}

// DatagramName returns the name of the session of a client's datagram that has the token; "" when it has none, and is any
// replica's.
func (a *Affinity) DatagramName(client netip.AddrPort, token string) string {
	if a.spec.By.Flow {
		return client.String()
	}
	return hex.EncodeToString([]byte(token))
}

func (a *Affinity) nameOf(r *message.Request) string {
	switch by := a.spec.By; {
	case by.Cookie != "":
		return r.Cookie(by.Cookie)
	case by.Header != "":
		return r.Header.Get(by.Header)
	case by.Query != "":
		return r.QueryValue(by.Query)
	case by.Segment > 0:
		return segment(r.Path, by.Segment)
	case by.Claim != "":
		return r.Claim
	case by.Client && r.Client.IsValid():
		return r.Client.String()
	}
	return ""
}

// segment returns the n-th segment of path; "" when it has less.
func segment(path string, n int) string {
	rest := strings.TrimPrefix(path, "/")
	for ; n > 1; n-- {
		_, rest, _ = strings.Cut(rest, "/")
	}
	rest, _, _ = strings.Cut(rest, "/")
	if plain, err := url.PathUnescape(rest); err == nil {
		return plain
	}
	return rest
}
