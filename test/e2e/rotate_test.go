package e2e

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/netip"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/test/netlab"
)

// A member's disk is stolen, and the member is removed. The CA is rotated, with crashes of a member and a worker on the way. Afterwards no node
// accepts or trusts what the stolen key signs, the app has kept running, and a machine can join.
func TestRotateCAAfterAMembersDiskIsStolen(t *testing.T) {
	t.Parallel()
	s := netlab.ClusterOn(t, netip.MustParsePrefix("192.168.92.0/24"), 5)
	s.AttachHost("hfrotate", netip.MustParseAddr("192.168.92.200"))
	first, second, lost, worker, late := s.Nodes[0], s.Nodes[1], s.Nodes[2], s.Nodes[3], s.Nodes[4]
	first.StartAgent()
	const secret = "only-in-the-environment"
	a := deploy(t, first, serverApp(t, 1, "VERSION="+secret, "      placement: {constraints: [node.hostname == n1]}\n"))
	a.run("cluster", "rotate-ca", "--yes") // a single node can rotate too
	second.StartAgent(joinFlags(t, first, "--role", "member")...)
	lost.StartAgent(joinFlags(t, first, "--role", "member")...)
	worker.StartAgent(joinFlags(t, first, "--role", "worker")...)
	expectMembers(t, first, 3)
	for text, want := range map[string]bool{"holdfast/releases/shop": true, secret: false} {
		if found := exec.Command("grep", "-rqF", text, filepath.Join(first.DataDir(), "etcd")).Run() == nil; found != want {
			t.Errorf("etcd's files contain %q: %t", text, found)
		}
	}
	stolen, err := cluster.ReadAuthority(filepath.Join(lost.DataDir(), "cluster"))
	if err != nil {
		t.Fatal(err)
	}
	lost.StopAgent()
	first.Eventually(time.Minute, "the member is removed", func() error {
		if r := first.Try(first.Dir, "node", "rm", "--force", lost.Name); r.Code != 0 {
			return errors.New(r.Err)
		}
		return nil
	})
	expectMembers(t, first, 2)
	// The thief can issue a certificate in a live member's name, but does not have that member's
	// key.
	living, err := cluster.ReadCredentials(filepath.Join(second.DataDir(), "cluster"))
	if err != nil {
		t.Fatal(err)
	}
	id, dir := living.Identity(), t.TempDir()
	id.KeyDigest = ""
	fake, err := stolen.Issue(cluster.Grant{Identity: id, Member: true, Now: time.Now()})
	if err != nil || fake.Save(dir) != nil {
		t.Fatalf("forge a certificate: %v", err)
	}
	impostor, old := keyPair(t, dir), keyPair(t, filepath.Join(second.DataDir(), "cluster"))
	if tryCertificate(t, first.Address().String()+":7443", impostor) == nil {
		t.Error("a member's name with another key is accepted")
	}

	before := a.waitReady("web", 1)[0]
	a.run("cluster", "user", "add", "ada", "--role", "admin")
	if r := first.Try(first.Dir, "cluster", "rotate-ca", "--yes", "--timeout", "1s"); !strings.Contains(r.Err, "user ada") || r.Code != 0 && !strings.Contains(r.Err, "continues") {
		t.Fatalf("rotate-ca: exit %d, %s", r.Code, r.Err)
	}
	began := time.Now()
	worker.KillAgent()
	second.KillAgent()
	second.StartAgain()
	worker.StartAgain()
	first.Eventually(3*time.Minute, "the command follows the rotation to its end", func() error {
		if r := first.Try(first.Dir, "cluster", "rotate-ca", "--yes", "--timeout", "50s"); r.Code != 0 {
			return fmt.Errorf("exit %d: %s", r.Code, r.Err)
		}
		return nil
	})
	t.Logf("the rotation took %s", time.Since(began).Round(time.Second))

	for _, n := range []*netlab.Node{first, second, worker} {
		// Even a registered key is rejected with a certificate from the old CA.
		if err := tryCertificate(t, n.Address().String()+":7443", old); err == nil || !strings.Contains(err.Error(), "unknown certificate authority") {
			t.Errorf("%s and a certificate of the old CA: %v", n.Name, err)
		}
		roots := x509.NewCertPool()
		roots.AppendCertsFromPEM(dataFile(t, n, "cluster/ca.crt"))
		if _, err := impostor.Leaf.Verify(x509.VerifyOptions{Roots: roots}); err == nil {
			t.Errorf("%s would take the thief for a member", n.Name)
		}
	}
	now, err := cluster.ReadAuthority(filepath.Join(second.DataDir(), "cluster"))
	if err != nil || slices.Contains(now.StateKeys(), stolen.StateKeys()[0]) || !bytes.Equal(now.Certificate(), dataFile(t, worker, "cluster/ca.crt")) {
		t.Errorf("the state still uses the stolen key, or the nodes disagree on the CA: %v", err)
	}
	if !sameReplica(before, a.waitReady("web", 1)[0]) {
		t.Error("the replica was restarted")
	}
	if users := a.run("cluster", "user", "ls"); strings.Contains(users, "ada") {
		t.Errorf("users: %s", users)
	}
	late.StartAgent(joinFlags(t, first, "--role", "member")...)
	expectMembers(t, late, 3)
}

func keyPair(t *testing.T, dir string) tls.Certificate {
	t.Helper()
	pair, err := tls.LoadX509KeyPair(filepath.Join(dir, cluster.CertFile), filepath.Join(dir, cluster.KeyFile))
	if err != nil {
		t.Fatal(err)
	}
	return pair
}
