package e2e

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/base64"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/store/remote"
	"github.com/holdfast/holdfast/test/netlab"
)

// vault is an app with a secret on one node, and a service without it on the other.
const vault = `name: vault
services:
  web:
    x-holdfast: {go: {dir: %q, package: ./test/e2e/server}}
    secrets: [key]
    deploy: {replicas: 1, placement: {constraints: [node.hostname == n1]}}
  edge.v1:
    x-holdfast: {go: {dir: %[1]q, package: ./test/e2e/server}}
    deploy: {replicas: 1, placement: {constraints: [node.labels.tier == edge]}}
secrets: {key: {file: ./key}}
`

// A node uses its own certificate to request another node's secrets and member-only data. An
// attacker presents a member's name in a certificate from another CA. A removed node reconnects.
// All are rejected and logged.
func TestForgedIdentitiesAreRefused(t *testing.T) {
	t.Parallel()
	s := netlab.ClusterOn(t, netip.MustParsePrefix("192.168.78.0/24"), 2)
	s.AttachHost("hfforged", netip.MustParseAddr("192.168.78.200"))
	keeper, thief := s.Nodes[0], s.Nodes[1]
	keeper.StartAgent()
	thief.StartAgent(append(joinFlags(t, keeper, "--role", "worker"), "--label", "tier=edge")...)
	const secret = "only for the vault"
	a := app{keeper, t.TempDir()}
	if err := os.WriteFile(filepath.Join(a.dir, "key"), []byte(secret), 0o600); err != nil {
		t.Fatal(err)
	}
	a.write(fmt.Sprintf(vault, repository(t)))
	a.run("up")
	a.waitReady("web", 1)
	a.waitReady("edge.v1", 1)

	own, err := cluster.ReadCredentials(filepath.Join(thief.DataDir(), "cluster"))
	if err != nil {
		t.Fatal(err)
	}
	v, err := clusterOf(keeper)
	if err != nil {
		t.Fatal(err)
	}
	addr := keeper.Address().String() + ":7443"
	d := &cluster.Dialer{Credentials: own, Address: func(string) (string, error) { return addr, nil }}
	open := func(ctx context.Context) (net.Conn, error) { return d.Dial(ctx, v.Leader, "store") }

	kv := remote.Dial(open)
	defer kv.Close()
	entries, _, err := kv.Range(t.Context(), "")
	if err != nil || len(entries) == 0 {
		t.Fatalf("a node reads %d records, %v", len(entries), err)
	}
	for _, e := range entries {
		if bytes.Contains(e.Value, []byte(secret)) || bytes.Contains(e.Value, []byte(base64.StdEncoding.EncodeToString([]byte(secret)))) {
			t.Errorf("a node without a replica of the service reads its secret in %s", e.Key)
		}
		if forged := bytes.Replace(e.Value, []byte(`"tier":"edge"`), []byte(`"tier":"core"`), 1); !bytes.Equal(forged, e.Value) {
			if _, err := kv.Commit(t.Context(), nil, []store.Op{{Key: e.Key, Value: forged}}); err == nil {
				t.Errorf("a worker changes its labels in %s", e.Key)
			}
		}
		if strings.Contains(e.Key, v.Leader) {
			if _, err := kv.Commit(t.Context(), nil, []store.Op{{Key: e.Key, Value: e.Value}}); err == nil {
				t.Errorf("a node writes %s, which is another's", e.Key)
			}
		}
	}
	client := &http.Client{Transport: d.Transport()}
	defer client.CloseIdleConnections()
	for _, path := range []string{"/v1/apps", "/cluster/member", "/cluster/rotation/key", "/raft"} {
		resp, err := client.Post("https://"+v.Leader+path, "application/json", strings.NewReader("{}"))
		if err != nil {
			t.Fatal(err)
		}
		if resp.Body.Close(); resp.StatusCode != http.StatusForbidden {
			t.Errorf("a node that is no member asks for %s and is answered %s", path, resp.Status)
		}
	}

	if err := tryCertificate(t, addr, forged(t, own.Identity().Cluster, v.Leader)); err == nil {
		t.Error("a certificate of another authority is taken")
	}
	thief.StopAgent()
	thief.StartAgent("--label", "tier=core")
	if r := thief.Try(thief.Dir, "doctor"); !strings.Contains(r.Out, "holdfast node label n2 tier=core") {
		t.Errorf("after a change of --label, doctor prints\n%s%s", r.Out, r.Err)
	}
	thief.StopAgent()
	keeper.Holdfast(keeper.Dir, "node", "rm", "--force", thief.Name)
	keeper.Eventually(time.Minute, "the removed node is refused", func() error {
		conn, err := open(t.Context())
		if err != nil {
			return nil //nolint:nilerr // the error is expected
		}
		defer conn.Close()
		if refusal(conn, time.Second) == nil {
			return errors.New("it is heard")
		}
		return nil
	})
	log, err := os.ReadFile(filepath.Join(keeper.Dir, "agent.log"))
	if err != nil {
		t.Fatal(err)
	}
	for _, line := range []string{
		"refused a write", "refused a request", "refused a request for the CA key", "refused an etcd peer request",
		"refused a certificate", "refused a peer",
	} {
		if !strings.Contains(string(log), `msg="`+line+`"`) {
			t.Errorf("the log does not say %q", line)
		}
	}
}

// forged returns a member certificate issued by another CA.
func forged(t *testing.T, name, member string) tls.Certificate {
	t.Helper()
	authority, err := cluster.NewAuthority(name, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	id := cluster.Identity{Cluster: name, Kind: cluster.NodeKind, ID: member}
	creds, err := authority.Issue(cluster.Grant{Identity: id, Member: true, Now: time.Now()})
	dir := t.TempDir()
	if err := errors.Join(err, creds.Save(dir)); err != nil {
		t.Fatal(err)
	}
	return keyPair(t, dir)
}

// tryCertificate requests the cluster state with a certificate and returns the rejection. TLS 1.3 only
// reports it on the first read.
func tryCertificate(t *testing.T, addr string, cert tls.Certificate) error {
	t.Helper()
	conn, err := tls.Dial("tcp", addr, &tls.Config{
		InsecureSkipVerify:   true, // an attacker does not verify the server
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &cert, nil },
		NextProtos:           []string{"holdfast/store"},
	})
	if err != nil {
		return err
	}
	defer conn.Close()
	return refusal(conn, time.Minute)
}

// refusal returns the error with which the peer rejected conn, or nil if it did not in time.
func refusal(conn net.Conn, within time.Duration) error {
	conn.SetReadDeadline(time.Now().Add(within))
	_, err := conn.Read(make([]byte, 1))
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return nil
	}
	return err
}
