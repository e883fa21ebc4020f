package cluster_test

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// TestRotationSurvivesFailedWrites fails each write of each phase. The member must be able to start and go on every time.
func TestRotationSurvivesFailedWrites(t *testing.T) {
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	dir := t.TempDir()
	old, next := must(cluster.NewAuthority("old", time.Now())), must(cluster.NewAuthority("new", time.Now()))
	grant := cluster.Grant{Identity: cluster.Identity{Cluster: "c", Kind: cluster.NodeKind, ID: "n"}, Now: time.Now()}
	check(must(old.Issue(grant)).Save(dir))
	check(cluster.SaveAuthority(dir, old.WithKeys(next)))
	creds := func() *cluster.Credentials { return must(cluster.ReadCredentials(dir)) }
	authority := func() *cluster.Authority { return must(cluster.ReadAuthority(dir)) }
	r := &holdfast.Rotation{Phase: holdfast.RotationRetire, Old: old.Signer(), New: next.Signer()}
	if creds().SavePhase(r, authority()) == nil {
		t.Fatal("a node retires the CA of its own certificate")
	}
	for _, step := range []struct {
		phase holdfast.RotationPhase
		keys  *cluster.Authority
	}{{holdfast.RotationTrust, old.WithKeys(next)}, {holdfast.RotationSwitch, next.WithKeys(old)}, {holdfast.RotationRetire, next}} {
		r.Phase = step.phase
		for _, file := range []string{cluster.RetiredFile, "ca.key", cluster.RootFile} {
			obstacle := filepath.Join(dir, file+".tmp")
			check(os.MkdirAll(filepath.Join(obstacle, "x"), 0o700))
			if err := creds().SavePhase(r, authority()); err == nil || creds().InPhase(r) {
				t.Fatalf("%s is complete without %s: %v", r.Phase, file, err)
			}
			check(os.RemoveAll(obstacle))
		}
		check(creds().SavePhase(r, authority()))
		if r.Phase == holdfast.RotationSwitch {
			if creds().InPhase(r) {
				t.Error("switched with a certificate of the old CA")
			}
			check(creds().Renew(must(authority().Sign(must(creds().Request()), grant))))
		}
		if !creds().InPhase(r) || !slices.Equal(authority().StateKeys(), step.keys.StateKeys()) {
			t.Errorf("%s: wrong roots or keys", r.Phase)
		}
	}
	if slices.Contains(creds().Trusted(), old.Fingerprint()) || !slices.Contains(must(creds().EverTrusted()), old.Fingerprint()) {
		t.Error("the old CA must be remembered, but not trusted")
	}
}
