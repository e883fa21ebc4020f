package holdfast

// Auth authenticates the clients of a route. If both JWT and APIKeys are set, either is accepted.
// Forward cannot be combined with them.
type Auth struct {
	JWT     *JWTAuth     `json:"jwt,omitempty"`
	APIKeys *APIKeyAuth  `json:"apiKeys,omitempty"`
	Forward *ForwardAuth `json:"forward,omitempty"`
}

// JWTAuth requires a JSON Web Token (RFC 7519) signed by Issuer. One of URL, KeySet, Secret and
// Discover supplies the verification key.
type JWTAuth struct {
	Issuer     string   `json:"issuer"`
	Audience   []string `json:"audience,omitempty"` // a token must name one of these; empty accepts any
	Algorithms []string `json:"algorithms"`
	Leeway     Duration `json:"leeway,omitempty"`  // allowed clock skew
	URL        string   `json:"url,omitempty"`     // of a JSON Web Key Set; its host is Service, if set
	Service    string   `json:"service,omitempty"` // a service of the same app that serves URL on Port
	Port       uint16   `json:"port,omitempty"`
	Discover   bool     `json:"discover,omitempty"` // read URL from the issuer's OpenID configuration
	KeySet     *FileRef `json:"keySet,omitempty"`
	Secret     *FileRef `json:"secret,omitempty"` // shared with the issuer
	// Header, Cookie and Query locate the token. The default is the Authorization header's bearer
	// token.
	Header string `json:"header,omitempty"`
	Cookie string `json:"cookie,omitempty"`
	Query  string `json:"query,omitempty"`
	// Claims are copied into request headers, replacing any values that the client sent.
	Claims []ClaimHeader `json:"claims,omitempty"` // sorted by claim
}

// ClaimHeader copies a token claim into a request header. Dots in Claim select nested fields.
type ClaimHeader struct {
	Claim  string `json:"claim"`
	Header string `json:"header"`
}

// APIKeyAuth requires an API key in Header. Keys has one line per key: "name:{SHA256}<hex digest of
// the key>".
type APIKeyAuth struct {
	Keys   FileRef `json:"keys"`
	Header string  `json:"header"`
}

// ForwardAuth delegates each request's authentication to URL, or to Path on Port of Service in the
// same app. After a 2xx response the request proceeds, with the headers listed in Headers copied
// from that response. Any other response is returned to the client.
type ForwardAuth struct {
	URL     string   `json:"url,omitempty"`
	Service string   `json:"service,omitempty"`
	Port    uint16   `json:"port,omitempty"`
	Path    string   `json:"path,omitempty"`
	Headers []string `json:"headers,omitempty"`
	Timeout Duration `json:"timeout"`
}

// files returns the Files that gateways need for a, which may be nil.
func (a *Auth) files() []FileRef {
	var out []FileRef
	if a == nil {
		return out
	}
	if a.JWT != nil {
		for _, ref := range []*FileRef{a.JWT.KeySet, a.JWT.Secret} {
			if ref != nil {
				out = append(out, *ref)
			}
		}
	}
	if a.APIKeys != nil {
		out = append(out, a.APIKeys.Keys)
	}
	return out
}
