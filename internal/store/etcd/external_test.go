package etcd_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"strings"
	"sync"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/store/etcd"
	"github.com/holdfast/holdfast/internal/store/etcd/etcdtest"
	"github.com/holdfast/holdfast/internal/store/storetest"
	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/testenv"
)

// roomy is an etcd with the required limits.
var roomy = etcdtest.Config{MaxOps: 10_000, MaxBytes: 8 << 20}

func dial(t *testing.T, s *etcdtest.Server) *etcd.Client {
	t.Helper()
	c, err := etcd.Dial(t.Context(), etcd.External{URLs: []string{"http://" + s.Addr}, Log: slog.New(slog.NewTextHandler(t.Output(), nil))})
	if err != nil {
		t.Fatal(err)
	}
	return c
}

func TestExternalContract(t *testing.T) {
	testenv.Program(t, "etcd")
	var one sync.Mutex // start one at a time: startup writes a lot
	storetest.Run(t, func(t *testing.T) store.KV {
		one.Lock()
		defer one.Unlock()
		return dial(t, etcdtest.Start(t, roomy))
	})
}

// old is an etcd of a version that lacks what is needed.
type old struct {
	pb.UnimplementedMaintenanceServer
}

func (old) Status(context.Context, *pb.StatusRequest) (*pb.StatusResponse, error) {
	return &pb.StatusResponse{Version: "3.3.27"}, nil
}

func startOld(t *testing.T) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := grpc.NewServer()
	pb.RegisterMaintenanceServer(s, old{})
	go s.Serve(l)
	t.Cleanup(s.Stop)
	return "http://" + l.Addr().String()
}

// unused is an address with no listener.
func unused(t *testing.T) string {
	t.Helper()
	return fmt.Sprint("http://127.0.0.1:", testenv.Port(t))
}

func TestExternalRequirements(t *testing.T) {
	testenv.Program(t, "etcd")
	local := net.IPv4(127, 0, 0, 1)
	good, other := etcdtest.Certify(t, local), etcdtest.Certify(t, local)
	secured := roomy
	secured.TLS = good
	url := "https://" + etcdtest.Start(t, secured).Addr
	trusting := etcd.External{URLs: []string{url}, CAFile: good.CAFile, CertFile: good.CertFile, KeyFile: good.KeyFile}
	with := func(change func(*etcd.External)) etcd.External {
		cfg := trusting
		change(&cfg)
		return cfg
	}
	for _, c := range []struct {
		name string
		cfg  etcd.External
		kind error
		text string
	}{
		{"it is as it must be", trusting, nil, ""},
		{"one of two is away", with(func(c *etcd.External) { c.URLs = []string{strings.Replace(unused(t), "http", "https", 1), url} }), nil, ""},
		{"nobody listens", etcd.External{URLs: []string{unused(t)}}, holdfast.ErrUnavailable, "connection refused"},
		{"another authority", with(func(c *etcd.External) { c.CAFile = other.CAFile }), holdfast.ErrInvalid, "check --etcd-ca"},
		{"certificate of another authority", with(func(c *etcd.External) { c.CertFile, c.KeyFile = other.CertFile, other.KeyFile }), holdfast.ErrInvalid, "check --etcd-ca"},
		{"no certificate", with(func(c *etcd.External) { c.CertFile, c.KeyFile = "", "" }), holdfast.ErrInvalid, "check --etcd-ca"},
		{"key of another certificate", with(func(c *etcd.External) { c.KeyFile = other.KeyFile }), holdfast.ErrInvalid, "--etcd-cert, --etcd-key"},
		{"no such file", with(func(c *etcd.External) { c.CAFile = "/nowhere" }), holdfast.ErrInvalid, "--etcd-ca"},
		{"no authority", with(func(c *etcd.External) { c.CAFile = good.KeyFile }), holdfast.ErrInvalid, "no PEM certificate found"},
		{"limits as they come", etcd.External{URLs: []string{"http://" + etcdtest.Start(t, etcdtest.Config{}).Addr}}, holdfast.ErrInvalid, "--max-txn-ops 10000 --max-request-bytes 8388608"},
		{"many small operations", etcd.External{URLs: []string{"http://" + etcdtest.Start(t, etcdtest.Config{MaxOps: 10_000, MaxBytes: 1536 << 10}).Addr}}, holdfast.ErrInvalid, "--max-request-bytes 8388608"},
		{"an old one", etcd.External{URLs: []string{startOld(t)}}, holdfast.ErrInvalid, "version 3.3.27 is too old: 3.4 or newer is needed"},
	} {
		t.Run(c.name, func(t *testing.T) {
			client, err := etcd.Dial(t.Context(), c.cfg)
			if err == nil {
				defer client.Close()
			}
			if !errors.Is(err, c.kind) || err != nil && !strings.Contains(err.Error(), c.text) {
				t.Errorf("got %v", err)
			}
		})
	}
}

func TestExternalOutage(t *testing.T) {
	testenv.Program(t, "etcd")
	s := etcdtest.Start(t, roomy)
	c := dial(t, s)
	defer c.Close()
	if !c.HasLeader() {
		t.Error("it does not answer")
	}
	s.Stop()
	if _, err := c.Commit(t.Context(), nil, []store.Op{{Key: "a", Value: []byte("1")}}); !errors.Is(err, holdfast.ErrUnavailable) {
		t.Errorf("write: %v", err)
	}
	if c.HasLeader() {
		t.Error("it answers")
	}
}
