package cluster

import (
	"context"
	"crypto/ecdsa"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

const readmitPath = "/cluster/readmit"

// readmitWait is the timeout per member, so that a hung member does not keep the caller from trying
// others.
const readmitWait = 10 * time.Second

// ReadmitRequest is sent without a client certificate by a node whose certificate is refused.
// Either the certificate expired while the node was off, or the node was removed and does not know
// it.
type ReadmitRequest struct {
	Certificate []byte `json:"certificate"` // its own, PEM
	Request     []byte `json:"request"`     // for the same key, DER
}

// ReadmitResponse holds the new certificate as PEM.
type ReadmitResponse struct {
	Certificate []byte `json:"certificate"`
}

// Readmit asks the member at addr for a new certificate for c's key. node is that member's ID, or
// "" for any member. It returns ErrForbidden with an explanation if the cluster has removed this
// node, and ErrNotFound if the cluster does not know it.
func Readmit(ctx context.Context, addr, node string, c *Credentials) (certPEM []byte, err error) {
	csr, err := c.Request()
	if err != nil {
		return nil, err
	}
	config := pinned(c.Trusted()...)
	signed := config.VerifyConnection
	config.VerifyConnection = func(state tls.ConnectionState) error {
		if err := signed(state); err != nil {
			return err
		}
		if node == "" {
			return state.PeerCertificates[0].VerifyHostname(MemberName)
		}
		return state.PeerCertificates[0].VerifyHostname(nodeName(node))
	}
	client := anonymousClient(addr, config)
	defer client.CloseIdleConnections()
	ctx, cancel := context.WithTimeout(ctx, readmitWait)
	defer cancel()
	var answer ReadmitResponse
	req := ReadmitRequest{Certificate: encodeCertificate(c.certificate().Leaf.Raw), Request: csr}
	err = call(ctx, client, http.MethodPost, readmitPath, req, &answer)
	if err != nil && !errors.Is(err, holdfast.ErrForbidden) {
		err = fmt.Errorf("ask %s for a new certificate: %w", addr, err)
	}
	return answer.Certificate, err
}

// Holder authenticates req and returns the node's identity. The certificate must be signed by this
// CA but may be expired. The CSR must prove possession of its key.
func (a *Authority) Holder(req ReadmitRequest) (Identity, error) {
	cert, err := parseCertificate(req.Certificate)
	if err == nil && issuerOf(cert, a.roots) == nil {
		err = errors.New("it is not signed by the cluster's CA")
	}
	if err != nil {
		return Identity{}, holdfast.Errorf(holdfast.ErrInvalid, "read the certificate to renew: %w", err)
	}
	csr, err := x509.ParseCertificateRequest(req.Request)
	if err == nil {
		err = csr.CheckSignature()
	}
	if err != nil {
		return Identity{}, holdfast.Errorf(holdfast.ErrInvalid, "read certificate request: %w", err)
	}
	id, err := IdentityOf(cert)
	if key, ok := csr.PublicKey.(*ecdsa.PublicKey); err != nil || id.Kind != NodeKind || !ok || !key.Equal(cert.PublicKey) {
		return Identity{}, holdfast.Errorf(holdfast.ErrInvalid, "the certificate to renew is not a node certificate, or is for another key")
	}
	return id, nil
}
