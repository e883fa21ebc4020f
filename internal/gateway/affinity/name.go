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

	"github.com/holdfast/holdfast/internal/gateway/message"
	"github.com/holdfast/holdfast/internal/ownership"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Name returns the name of a request's session, or "" if it has none and may go to any replica. If
// the gateway generated the name, made is the Set-Cookie value for the client.
func (a *Affinity) Name(r *message.Request) (name, made string, err error) {
	if a.spec.Mode == holdfast.SealedSessions {
		return "", "", nil
	}
	name = a.nameOf(r)
	known := name != ""
	if !known {
		name = a.legacyName(r)
	}
	if len(name) > ownership.MaxName || strings.ContainsFunc(name, func(c rune) bool { return c < ' ' || c == 0x7f }) {
		return "", "", ownership.ErrName
	}
	if !known && a.spec.By.Generate && a.spec.Mode == holdfast.OwnedSessions {
		name = cmp.Or(name, rand.Text()) // unguessable, and needs no quoting anywhere
		made = cookie(a.spec.By.Cookie, name, maxCookieAge, r.Secure).String()
	}
	return name, made, nil
}

// Legacy cookie names, which all services once shared. Two services on one host overwrote each
// other's cookies. Each service now has its own name and migrates values from these.
const (
	legacyCookie = "holdfast_session"
	legacySealed = "holdfast_sealed"
)

// legacyName returns the value of r's legacyCookie if it may belong to this service.
func (a *Affinity) legacyName(r *message.Request) string {
	if !a.spec.By.Generate || !strings.HasPrefix(a.spec.By.Cookie, legacyCookie+".") {
		return "" // the user chose the cookie name
	}
	name := r.Cookie(legacyCookie)
	if a.spec.Mode == holdfast.OwnedSessions && len(name) != len(rand.Text()) {
		return "" // another service's sticky session mark
	}
	return name
}

// maxCookieAge is the longest that browsers keep a cookie. A session's cookie is set only once, and
// the session lives as long as it is used.
const maxCookieAge = 400 * 24 * time.Hour

// cookie returns one of the gateway's cookies. With an age of 0 it lasts for the browser session.
func cookie(name, value string, age time.Duration, secure bool) *http.Cookie {
	return &http.Cookie{
		Name: name, Value: value, Path: "/", MaxAge: int(age.Seconds()), HttpOnly: true, Secure: secure, SameSite: http.SameSiteLaxMode,
	}
}

// DatagramName returns the session name of a client's datagram with the given token, or "" if it
// has none and may go to any replica.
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

// segment returns the n-th segment of path, or "" if there are fewer.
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
