package validate

import (
	"bufio"
	"bytes"
	"cmp"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"net/http"
	"net/netip"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"github.com/holdfast/holdfast/pkg/holdfast"
	"golang.org/x/crypto/bcrypt"
)

// Auth checks how a route authenticates clients; nil passes.
func Auth(at At, a *holdfast.Auth) {
	if a == nil {
		return
	}
	if (a.Forward != nil) == (a.JWT != nil || a.APIKeys != nil) {
		at.bad("needs jwt, api_keys or both, or forward alone")
	}
	if a.JWT != nil {
		jwt(at.Key("jwt"), a.JWT)
	}
	if a.APIKeys != nil && !isToken(a.APIKeys.Header) {
		at.Key("api_keys", "header").bad("%q is not a valid header name", a.APIKeys.Header)
	}
	if a.Forward != nil {
		forward(at.Key("forward"), a.Forward)
	}
}

var (
	publicAlgorithms = []string{"RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "EdDSA"}
	// secretAlgorithms maps each HMAC algorithm to its minimum secret length in bytes (RFC 7518
	// §3.2).
	secretAlgorithms = map[string]int{"HS256": 32, "HS384": 48, "HS512": 64}
)

// edgeHeaders are the headers in which the gateway describes the client.
var edgeHeaders = []string{"Forwarded", "X-Forwarded-For", "X-Forwarded-Host", "X-Forwarded-Proto", "X-Real-Ip"}

func jwt(at At, j *holdfast.JWTAuth) {
	if j.Issuer == "" {
		at.bad("needs an issuer: the iss claim of the tokens")
	}
	at.token("header", j.Header)
	at.token("cookie", j.Cookie)
	at.Key("leeway").Duration(j.Leeway)
	known := publicAlgorithms
	if j.Secret != nil {
		known = sortedKeys(secretAlgorithms)
	}
	for i, name := range j.Algorithms {
		if !slices.Contains(known, name) {
			at.Key("algorithms", i).bad("%q is not an algorithm for this type of key: use %s", name, strings.Join(known, ", "))
		}
	}
	switch {
	case count(j.Discover, j.URL != "", j.KeySet != nil, j.Secret != nil) > 1:
		at.bad("needs one source of keys: jwks, secret or the issuer's configuration")
	case j.Discover:
		trustedURL(at, "issuer", j.Issuer)
	case j.URL != "" && j.Service == "":
		trustedURL(at, "jwks", j.URL)
	}
	for i, c := range j.Claims {
		in, header := at.Key("claims", c.Claim), http.CanonicalHeaderKey(c.Header)
		headerName(in, header, false)
		if slices.ContainsFunc(j.Claims[:i], func(c holdfast.ClaimHeader) bool { return c.Header == header }) {
			in.bad("%s is already set by another claim", header)
		}
		if slices.Contains(edgeHeaders, header) {
			in.bad("%s is managed by the gateway", header)
		}
	}
}

func forward(at At, f *holdfast.ForwardAuth) {
	at.Key("timeout").Duration(f.Timeout)
	if !validPath(f.Path) {
		at.Key("path").bad("the path must start with / and have no query")
	}
	for i, name := range f.Headers {
		headerName(at.Key("headers", i), name, false)
	}
	if (f.URL == "") == (f.Service == "") {
		at.bad("needs url, or service")
	}
	if f.URL != "" {
		trustedURL(at, "url", f.URL)
	}
}

// trustedURL checks a URL from which gateways fetch keys or decisions. It must use https, unless
// the host is private.
func trustedURL(at At, key, text string) {
	u, err := url.Parse(text)
	switch {
	case err != nil || u.Host == "" || u.User != nil || u.Scheme != "https" && u.Scheme != "http":
		at.Key(key).bad("must be a URL such as https://example.com/keys")
	case u.Scheme == "http" && !private(u.Hostname()):
		at.Key(key).bad("must be https: plain HTTP responses can be forged in transit")
	}
}

// private reports whether host is on a private network.
func private(host string) bool {
	if addr, err := netip.ParseAddr(host); err == nil {
		return addr.IsLoopback() || addr.IsPrivate()
	}
	return !strings.Contains(host, ".") || strings.HasSuffix(host, ".internal") || strings.HasSuffix(host, ".local")
}

// routeFiles checks the content of the files that gateways read for r. They must be among files.
func routeFiles(at At, r *holdfast.Route, files map[holdfast.FileRef][]byte) {
	for _, ref := range (&holdfast.Spec{Routes: []holdfast.Route{*r}}).RouteFiles() {
		if _, ok := files[ref]; !ok || !strings.HasPrefix(ref.Name, holdfast.GatewayFile) {
			at.bad("the deployment has no file %q for gateways", ref.Name)
			return
		}
	}
	if r.BasicAuth != nil {
		at.Key("basic_auth", "users").problem(UsersProblem(files[r.BasicAuth.Users]))
	}
	if t := r.TLS; t != nil && t.From == holdfast.CertFiles {
		if _, err := tls.X509KeyPair(files[t.Cert], files[t.Key]); err != nil {
			at.Key("tls", "cert").bad("%v", err)
		}
	}
	a := cmp.Or(r.Auth, &holdfast.Auth{})
	if a.APIKeys != nil {
		at.Key("auth", "api_keys", "keys").problem(KeysProblem(files[a.APIKeys.Keys]))
	}
	if j := a.JWT; j != nil && !j.Discover && j.URL == "" && j.KeySet == nil && j.Secret == nil {
		at.Key("auth", "jwt").bad("has no keys to verify with")
	}
	if a.JWT != nil && a.JWT.KeySet != nil {
		at.Key("auth", "jwt", "jwks").problem(KeySetProblem(files[*a.JWT.KeySet]))
	}
	if a.JWT != nil && a.JWT.Secret != nil {
		at.Key("auth", "jwt", "secret").problem(SecretProblem(files[*a.JWT.Secret], a.JWT.Algorithms))
	}
}

// SecretProblem says why a shared secret is too short for tokens signed by algorithms, or "".
func SecretProblem(data []byte, algorithms []string) string {
	least := secretAlgorithms["HS256"]
	for _, name := range algorithms {
		least = max(least, secretAlgorithms[name])
	}
	if n := len(strings.TrimSpace(string(data))); n < least {
		return fmt.Sprintf("has %d bytes: at least %d are needed, or tokens can be forged", n, least)
	}
	return ""
}

// KeySetProblem returns what is wrong with a JSON Web Key Set, or "". It does not reveal the
// content.
func KeySetProblem(data []byte) string {
	var set struct {
		Keys []map[string]any `json:"keys"`
	}
	if json.Unmarshal(data, &set) != nil || len(set.Keys) == 0 {
		return "is not a JSON Web Key Set, or has no keys"
	}
	for i, key := range set.Keys {
		if key["d"] != nil || key["k"] != nil {
			return fmt.Sprintf("key %d is private: only public keys are allowed (for a shared key, use secret: <name of a secret>)", i+1)
		}
	}
	return ""
}

// KeysProblem is like UsersProblem for API keys.
func KeysProblem(data []byte) string {
	if problem := UsersProblem(data); problem != "" {
		return problem
	}
	for n, line := range strings.Split(string(data), "\n") {
		if strings.Contains(line, ":$2") && !strings.HasPrefix(strings.TrimSpace(line), "#") {
			return fmt.Sprintf("line %d is not name:{SHA256}<64 hex digits>: keys are checked on every request, and bcrypt is too slow for that", n+1)
		}
	}
	return ""
}

// maxBcryptCost limits the CPU time per request. Each step doubles it, and 14 takes about a second.
const maxBcryptCost = 14

var sha256Hash = regexp.MustCompile(`^\{SHA256\}[0-9a-fA-F]{64}$`)

// UsersProblem returns what is wrong with a file of "name:hash" lines, or "". It does not reveal
// the content.
func UsersProblem(data []byte) string {
	names := map[string]bool{}
	lines := bufio.NewScanner(bytes.NewReader(data))
	for n := 1; lines.Scan(); n++ {
		line := strings.TrimSpace(lines.Text())
		if line == "" || line[0] == '#' {
			continue
		}
		name, hash, _ := strings.Cut(line, ":")
		cost, err := bcrypt.Cost([]byte(hash))
		switch {
		case name == "" || err != nil && !sha256Hash.MatchString(hash):
			return fmt.Sprintf("line %d is not name:hash with a bcrypt hash (htpasswd -nB name) or {SHA256}<64 hex digits>", n)
		case err == nil && cost > maxBcryptCost:
			return fmt.Sprintf("line %d has a bcrypt hash of cost %d: the maximum is %d", n, cost, maxBcryptCost)
		case names[name]:
			return fmt.Sprintf("line %d repeats a user name", n)
		}
		names[name] = true
	}
	if lines.Err() != nil {
		return "a line is too long"
	}
	if len(names) == 0 {
		return "it lists no users"
	}
	return ""
}
