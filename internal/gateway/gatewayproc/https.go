package gatewayproc

import (
	"context"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"net/http"
	"os"

	"github.com/holdfast/holdfast/internal/agent/config"
	"github.com/holdfast/holdfast/internal/gateway"
	"github.com/holdfast/holdfast/internal/gateway/cert"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// ACME configures the issuer of certificates for routes with "tls: auto".
type ACME = config.ACME

func (cfg Config) gatewayTLS(home Home) (gateway.TLS, error) {
	if cfg.HTTPS == "off" {
		return gateway.TLS{}, nil
	}
	out := gateway.TLS{
		Listen: []string{cfg.HTTPS}, HTTP3: cfg.HTTP3 == "on", KeyFile: home.key(),
		ACME: cert.ACME{URL: cfg.ACME.URL, Email: cfg.ACME.Email},
	}
	if cfg.ACME.CA == "" {
		return out, nil
	}
	text, err := os.ReadFile(home.roots())
	if err != nil {
		return out, fmt.Errorf("read --acme-ca: %w", err)
	}
	out.ACME.Roots = x509.NewCertPool()
	if !out.ACME.Roots.AppendCertsFromPEM(text) {
		return out, holdfast.Errorf(holdfast.ErrInvalid, "--acme-ca %s: no PEM certificate found", cfg.ACME.CA)
	}
	return out, nil
}

// tlsArgs returns the TLS flags of the gateway's process.
func (cfg Config) tlsArgs() []string {
	args := []string{"--https", cfg.HTTPS, "--http3", cfg.HTTP3}
	for _, a := range []struct{ flag, value string }{
		{"--acme-email", cfg.ACME.Email}, {"--acme-url", cfg.ACME.URL}, {"--acme-ca", cfg.ACME.CA},
	} {
		if a.value != "" {
			args = append(args, a.flag, a.value)
		}
	}
	return args
}

// certificatesPath is where the admin socket serves gateway.Gateway.Certificates.
const certificatesPath = "/certificates"

// Certificates returns the validity of the routes' certificates, by host.
func (c *Client) Certificates(ctx context.Context) (all map[string]cert.Validity, _ error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://gateway"+certificatesPath, nil)
	if err != nil {
		return nil, fmt.Errorf("create request: %w", err)
	}
	resp, err := c.http.Do(req)
	if err != nil {
		return nil, fmt.Errorf("query gateway certificates: %w", err)
	}
	defer resp.Body.Close()
	if err := json.NewDecoder(resp.Body).Decode(&all); err != nil {
		return nil, fmt.Errorf("query gateway certificates: %w", err)
	}
	return all, nil
}

// localRootPath is where the admin socket serves the root certificate of the cluster's local CA.
const localRootPath = "/local-root.pem"

func serveLocalRoot(gw *gateway.Gateway) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		root, err := gw.LocalRoot(r.Context())
		if err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
			return
		}
		w.Header().Set("Content-Type", "application/x-pem-file")
		_, _ = w.Write(root) // the client is gone
	}
}
