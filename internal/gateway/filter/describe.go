package filter

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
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
	say(len(r.Allow) > 0, "allows only %s", strings.Join(r.Allow, ", "))
	say(r.CORS != nil, "responds to CORS preflights")
	if l := r.RateLimit; l != nil {
		say(true, "allows %d requests per %s for each %s, with a burst of %d", l.Requests, time.Duration(l.Per),
			cmp.Or(l.Header, l.By), l.Burst)
	}
	say(r.BasicAuth != nil, "requires a user name and password")
	out = append(out, describeAuth(r.Auth)...)
	say(r.Maintenance != nil, "responds with 503: down for maintenance")
	if d := r.Redirect; d != nil {
		say(true, "redirects with %d", d.Code)
	}
	say(r.MaxBodyBytes > 0, "limits request bodies to %d bytes", r.MaxBodyBytes)
	say(r.RequestHeaders != nil, "edits request headers")
	say(r.Timeout > 0, "waits up to %s for the response headers", time.Duration(r.Timeout))
	if m := r.Mirror; m != nil {
		say(true, "mirrors %d%% of requests to service %s, port %d, and discards its responses", m.Percent, m.Service, m.Port)
	}
	if l := r.AccessLog; l != nil {
		say(l.Off, "disables the access log")
		say(!l.Off, "logs %g%% of requests, and all failed requests", 100*l.Sample)
	}
	say(len(r.ErrorPages) > 0, "serves custom error pages")
	if r.Compress != nil {
		say(true, "compresses with %s", strings.Join(r.Compress.Encodings, ", "))
	}
	say(r.ResponseHeaders != nil, "edits response headers")
	return out
}

func describeAuth(a *holdfast.Auth) []string {
	var out []string
	if a == nil {
		return out
	}
	if j := a.JWT; j != nil {
		text := "requires a token from " + j.Issuer + ", signed with " + strings.Join(j.Algorithms, ", ")
		if len(j.Audience) > 0 {
			text += ", for " + strings.Join(j.Audience, " or ")
		}
		for _, c := range j.Claims {
			text += "; " + c.Claim + " becomes " + c.Header
		}
		out = append(out, text)
	}
	if a.APIKeys != nil {
		out = append(out, "requires an API key in "+a.APIKeys.Header)
	}
	if a.JWT != nil && a.APIKeys != nil {
		out = append(out, "accepts either the token or the API key")
	}
	if f := a.Forward; f != nil {
		out = append(out, "asks "+cmp.Or(f.URL, f.Service+f.Path)+" to authorize the request")
	}
	return out
}
