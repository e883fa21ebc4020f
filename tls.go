package holdfast

import "time"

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
