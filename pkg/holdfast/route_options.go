package holdfast

import (
	"time"
)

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

// CertSource says where the certificate of a route's host comes from.
type CertSource string

// Certificate sources. A route without one is served over plain HTTP only.
const (
	CertAuto  CertSource = "auto"  // an ACME certificate authority, such as Let's Encrypt
	CertLocal CertSource = "local" // the cluster's own CA, for development
	CertFiles CertSource = "files" // a certificate and key from the app's secrets
)

// TLS configures HTTPS for a route's host. Plain HTTP requests are redirected to HTTPS.
type TLS struct {
	From CertSource `json:"from"`
	Cert FileRef    `json:"cert,omitzero"`  // for CertFiles: PEM, the leaf first
	Key  FileRef    `json:"key,omitzero"`   // for CertFiles: PEM
	HSTS Duration   `json:"hsts,omitempty"` // Strict-Transport-Security max-age; 0 omits the header
}

// FileRef refers to a File of the route's app that gateways read. Its Name starts with GatewayFile.
type FileRef struct {
	Name   string `json:"name"`
	Digest string `json:"digest"`
}

// Sealed is an encrypted value that only the cluster's gateways can read, such as a certificate key
// or an ACME account.
type Sealed struct {
	Key      string    `json:"key"`  // name of the encryption key
	Name     string    `json:"name"` // path-like
	Modified time.Time `json:"modified"`
	Data     []byte    `json:"data"` // encrypted; the authentication also covers Name
}

// Static makes a service a static site served by the gateways. Its image holds the files, and a
// replica is a node's copy of them. There is no container.
type Static struct {
	Index         []string    `json:"index"`              // names of directory index files
	Cache         []SiteCache `json:"cache,omitempty"`    // the first matching Glob applies
	Fallback      string      `json:"fallback,omitempty"` // file served with 200 for missing paths; if "", NotFound applies
	NotFound      string      `json:"notFound,omitempty"` // file served as the body of a 404; if "", a line of text
	Precompressed bool        `json:"precompressed"`      // serve x.br, x.zst and x.gz as encodings of x
}

// SiteCache sets how long clients may cache files without revalidating.
type SiteCache struct {
	Glob      string   `json:"glob"` // matches the path from the site root, or the base name if it has no slash; ** is any depth
	MaxAge    Duration `json:"maxAge,omitempty"`
	Immutable bool     `json:"immutable,omitempty"` // never revalidated; MaxAge defaults to a year
}

// SiteSource builds a static site's image from a directory.
type SiteSource struct {
	Dir string `json:"dir"` // absolute
}

// Paths in the image of a static site.
const (
	SiteFiles    = "files"     // directory with the site's files
	SiteManifest = "site.json" // a Site
)

// Site lists the files of a site's image.
type Site struct {
	Files []SiteFile `json:"files"` // sorted by path
}

// SiteFile is one file of a Site.
type SiteFile struct {
	Path     string    `json:"path"` // clean, slash-separated, relative to SiteFiles
	Size     int64     `json:"size"`
	Digest   string    `json:"digest"`   // SHA-256 of the content, in hex
	Modified time.Time `json:"modified"` // whole seconds
}
