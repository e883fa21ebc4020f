package filter

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"github.com/holdfast/holdfast"
)

// Describe returns descriptions of r's filters, in the order in which they apply.
func Describe(r *holdfast.Route) []string {
	var out []string
	say := func(when bool, format string, args ...any) {
		if when {
			out = append(out, fmt.Sprintf(format, args...))
		}
	}
	say(len(r.Deny) > 0, "refuses %s", strings.Join(r.Deny, ", "))
	say(len(r.Allow) > 0, "takes only %s", strings.Join(r.Allow, ", "))
	say(r.CORS != nil, "answers CORS preflights")
	if l := r.RateLimit; l != nil {
		say(true, "at most %d requests in %s for each %s, %d at once", l.Requests, time.Duration(l.Per),
			cmp.Or(l.Header, l.By), l.Burst)
	}
	say(r.BasicAuth != nil, "asks for a user and password")
	out = append(out, describeAuth(r.Auth)...)
	say(r.Maintenance != nil, "answers 503: down for maintenance")
	if d := r.Redirect; d != nil {
		say(true, "redirects with %d", d.Code)
	}
	say(r.MaxBodyBytes > 0, "takes bodies of at most %d bytes", r.MaxBodyBytes)
	say(r.RequestHeaders != nil, "edits the request's header")
	say(r.Timeout > 0, "waits %s for the answer to begin", time.Duration(r.Timeout))
	if m := r.Mirror; m != nil {
		say(true, "copies %d of 100 requests to service %s, port %d, and drops its answers", m.Percent, m.Service, m.Port)
	}
	if l := r.AccessLog; l != nil {
		say(l.Off, "logs no request")
		say(!l.Off, "logs %g of 100 requests, and all that fail", 100*l.Sample)
	}
	say(len(r.ErrorPages) > 0, "replaces errors by pages")
	if r.Compress != nil {
		say(true, "compresses with %s", strings.Join(r.Compress.Encodings, ", "))
	}
	say(r.ResponseHeaders != nil, "edits the answer's header")
	return out
}

func describeAuth(a *holdfast.Auth) []string {
	var out []string
	if a == nil {
		return out
	}
	if j := a.JWT; j != nil {
		text := "asks for a token of " + j.Issuer + ", signed with " + strings.Join(j.Algorithms, ", ")
		if len(j.Audience) > 0 {
			text += ", for " + strings.Join(j.Audience, " or ")
		}
		for _, c := range j.Claims {
			text += "; " + c.Claim + " becomes " + c.Header
		}
		out = append(out, text)
	}
	if a.APIKeys != nil {
		out = append(out, "asks for an API key in "+a.APIKeys.Header)
	}
	if a.JWT != nil && a.APIKeys != nil {
		out = append(out, "either of them will do")
	}
	if f := a.Forward; f != nil {
		out = append(out, "asks "+cmp.Or(f.URL, f.Service+f.Path)+" about the request")
	}
	return out
}
