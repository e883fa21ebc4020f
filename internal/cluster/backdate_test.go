package cluster

import (
	"crypto/x509"
	"testing"
	"time"
)

func TestNewCertificateWorksOnSlowClock(t *testing.T) {
	now := time.Now()
	a, err := NewAuthority("c", now)
	if err != nil {
		t.Fatal(err)
	}
	creds, err := a.Issue(Grant{Identity: Identity{Cluster: "c", Kind: NodeKind, ID: "n"}, Now: now})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := creds.certificate().Leaf.Verify(x509.VerifyOptions{Roots: creds.pool, CurrentTime: now.Add(-23 * time.Hour)}); err != nil {
		t.Error(err)
	}
}
