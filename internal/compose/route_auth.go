package compose

import (
	"cmp"
	"encoding/json"
	"net/http"
	"net/url"
	"strconv"
	"strings"

	"github.com/holdfast/holdfast/internal/validate"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// auth sets the route's authentication: its own auth key, which may be "off", or else the service's
// unless the route has basic_auth.
func (r *reader) auth(out *holdfast.Route, service *holdfast.Auth) {
	v, own := r.get("auth")
	switch off := v == "off" || v == false; {
	case !own && out.BasicAuth == nil:
		out.Auth = service
	case own && !off:
		out.Auth = r.e.readAuth(r.at("auth"), v)
	}
}

// serviceAuth reads x-holdfast.auth, the default for the service's routes.
func (e *entry) serviceAuth(x map[string]any) *holdfast.Auth {
	v, ok := x["auth"]
	if !ok {
		return nil
	}
	if _, routed := x["route"]; !routed {
		e.bad(at("x-holdfast", "auth"), "applies only to routed requests: set route as well")
	}
	return e.readAuth(at("x-holdfast", "auth"), v)
}

func (e *entry) readAuth(where []any, v any) *holdfast.Auth {
	r := e.read(where, v)
	a := &holdfast.Auth{}
	if o := r.section("jwt"); o != nil {
		a.JWT = o.jwt()
	}
	if o := r.section("api_keys"); o != nil {
		a.APIKeys = o.apiKeys()
	}
	if o := r.section("forward"); o != nil {
		a.Forward = o.forward()
	}
	r.done()
	validate.Auth(e.rules(where...), a)
	return a
}

func (r *reader) jwt() *holdfast.JWTAuth {
	j := &holdfast.JWTAuth{
		Issuer: r.text("issuer"), Leeway: r.duration("leeway", 0, true), Algorithms: r.texts("algorithms"),
		Header: r.text("header"), Cookie: r.text("cookie"), Query: r.text("query"), Claims: r.claims(),
	}
	if v, _ := r.get("audience"); v != nil {
		if _, isList := v.([]any); isList {
			j.Audience = r.texts("audience")
		} else if one := r.text("audience"); one != "" {
			j.Audience = []string{one}
		}
	}
	r.tokenKeys(j)
	r.algorithms(j)
	r.done()
	return j
}

func (r *reader) algorithms(j *holdfast.JWTAuth) {
	switch {
	case j.Algorithms != nil && len(j.Algorithms) == 0:
		r.e.bad(r.at("algorithms"), "is empty: remove it")
	case j.Algorithms == nil && j.Secret != nil:
		j.Algorithms = []string{"HS256"}
	case j.Algorithms == nil:
		j.Algorithms = []string{"RS256", "ES256", "EdDSA"}
	}
}

// tokenKeys reads the source of the token verification keys.
func (r *reader) tokenKeys(j *holdfast.JWTAuth) {
	set, isSet := r.get("jwks")
	_, isSecret := r.m["secret"]
	if isSecret {
		j.Secret = r.file("secret", true, func(data []byte) string {
			return validate.SecretProblem(data, j.Algorithms)
		})
	}
	text, isText := set.(string)
	switch {
	case isSet && isSecret:
		r.e.bad(r.at("secret"), "cannot be used together with jwks: use only one")
	case isSecret:
	case !isSet:
		j.Discover = true
	case isText && strings.Contains(text, "://"):
		j.URL = text
		r.resolveKeyService(j)
	case isText:
		j.KeySet = r.file("jwks", false, validate.KeySetProblem)
	default:
		j.KeySet = r.inlineKeys(set)
	}
}

// resolveKeyService makes gateways fetch the key set from another service of the app, if the URL's
// host names one.
func (r *reader) resolveKeyService(j *holdfast.JWTAuth) {
	u, err := url.Parse(j.URL)
	if err != nil || u.Scheme != "http" || u.User != nil {
		return
	}
	service := u.Hostname()
	if _, ok := r.e.project.Services[service]; !ok {
		return
	}
	port := r.e.portOf(service)
	if u.Port() != "" {
		n, _ := strconv.ParseUint(u.Port(), 10, 16) // a number that is too large is not a port
		port = uint16(n)
	}
	switch {
	case r.e.isStatic(service):
		r.e.bad(r.at("jwks"), "%s is a static site: name a service that runs a container", service)
	case port == 0:
		r.e.bad(r.at("jwks"), "%s does not expose exactly one port: write http://%s:<port>%s", service, service, u.Path)
	}
	j.Service, j.Port = service, port
}

// inlineKeys stores a key set written inline in the Compose file as a gateway file.
func (r *reader) inlineKeys(v any) *holdfast.FileRef {
	data, err := json.Marshal(v)
	problem := "is not a key set"
	if err == nil {
		problem = validate.KeySetProblem(data)
	}
	if problem != "" {
		r.e.bad(r.at("jwks"), "%s: use a JWKS URL, the name of a config, or {keys: [...]}", problem)
		return nil
	}
	return r.e.addFile(holdfast.GatewayFile+"jwks-"+r.e.name, data, false)
}

// claims reads a mapping from a claim to a header's name.
func (r *reader) claims() []holdfast.ClaimHeader {
	o := r.section("claims")
	if o == nil {
		return nil
	}
	var out []holdfast.ClaimHeader
	for _, claim := range sortedKeys(o.m) {
		header := http.CanonicalHeaderKey(o.text(claim))
		out = append(out, holdfast.ClaimHeader{Claim: claim, Header: header})
	}
	return out
}

func (r *reader) apiKeys() *holdfast.APIKeyAuth {
	a := &holdfast.APIKeyAuth{Header: http.CanonicalHeaderKey(cmp.Or(r.text("header"), defaultKeyHeader))}
	if ref := r.file("keys", true, validate.KeysProblem); ref != nil {
		a.Keys = *ref
	} else if _, ok := r.m["keys"]; !ok {
		r.e.bad(r.where, "needs keys: the name of a secret with lines of name:{SHA256}<digest of the key>")
	}
	r.done()
	return a
}

func (r *reader) forward() *holdfast.ForwardAuth {
	f := &holdfast.ForwardAuth{
		URL: r.text("url"), Headers: r.texts("headers"), Timeout: r.duration("timeout", defaultForwardTimeout, false),
	}
	f.Service, f.Port = r.target()
	if f.Service != "" {
		f.Path = cmp.Or(r.text("path"), "/")
	} else if _, ok := r.get("path"); ok {
		r.e.bad(r.at("path"), "requires service")
	}
	r.done()
	return f
}

// target reads a reference to another service of the app and its port.
func (r *reader) target() (service string, port uint16) {
	service = r.text("service")
	n, given := r.number("port", 1, 65535)
	if service == "" {
		if given {
			r.e.bad(r.at("port"), "requires service")
		}
		return "", 0
	}
	if port = uint16(n); port == 0 {
		port = r.e.portOf(service)
	}
	if _, ok := r.e.project.Services[service]; !ok {
		r.e.bad(r.at("service"), "no service %q%s", service, didYouMean(service, sortedKeys(r.e.project.Services)))
	} else if r.e.isStatic(service) {
		r.e.bad(r.at("service"), "%s is a static site: name a service that runs a container", service)
	} else if port == 0 {
		r.e.bad(r.at("service"), "%s does not expose exactly one port: set port", service)
	}
	return service, port
}

// portOf returns another service's only TCP port, or 0.
func (e *entry) portOf(service string) uint16 {
	other := &entry{loading: e.loading, at: keyPath{"services", service}, name: service, c: e.project.Services[service]}
	for _, p := range other.c.Ports {
		other.spec.Ports = append(other.spec.Ports, holdfast.Port{Target: uint16(p.Target), Protocol: cmp.Or(p.Protocol, "tcp")})
	}
	other.spec.Expose = other.c.Expose
	port, _ := other.onlyPort()
	return port
}
