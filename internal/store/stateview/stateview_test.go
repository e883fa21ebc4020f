package stateview

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"net"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/agent"
	"github.com/holdfast/holdfast/internal/compose"
	"github.com/holdfast/holdfast/internal/gateway/cert"
	"github.com/holdfast/holdfast/internal/gateway/route"
	"github.com/holdfast/holdfast/internal/plan"
	"github.com/holdfast/holdfast/internal/plan/backup"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/store/mem"
	"github.com/holdfast/holdfast/internal/store/remote"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// The gateway's process is exposed to untrusted clients, and must not see services' secrets.
func TestGatewayReadsOnlyWhatItServesBy(t *testing.T) {
	for key, want := range map[string]bool{
		"holdfast/services/shop/web":                         true,
		"holdfast/files/shop/password/sha256:1":              false,
		"holdfast/files/shop/gateway:users/sha256:1":         true,
		"holdfast/files/gateway:x/password/sha256:1":         false,
		"holdfast/files/gateway:x":                           false,
		"holdfast/files/a/gateway:b/password/sha256:":        false,
		"holdfast/events/1":                                  false,
		"holdfast/audit/1":                                   false,
		"holdfast/tokens/1":                                  false,
		"holdfast/principals/user/ada":                       false,
		"holdfast/bindings/shop_data":                        false,
		"holdfast/leaders/control":                           false,
		"holdfast/leaders/" + cert.ElectionPrefix + "a.test": true,
		"holdfast/a-table-of-tomorrow/1":                     false,
		"elsewhere":                                          false,
	} {
		if got := gatewayReads(key); got != want {
			t.Errorf("%s: %v, want %v", key, got, want)
		}
	}
}

const hidden = "hidden-from-gateways"

// hide puts hidden into the private fields of a spec.
func hide(s *holdfast.Spec) {
	s.Process.Env = append(s.Process.Env, "PASSWORD="+hidden)
	s.Process.Command = []string{"serve", "--password", hidden}
	s.Labels = map[string]string{"password": hidden}
	s.Security.Seccomp = hidden
	s.Hooks.PreStop = append(s.Hooks.PreStop, holdfast.Hook{Command: []string{hidden}, Env: []string{"A=" + hidden}})
	s.Health.Liveness = &holdfast.Probe{Exec: []string{hidden}}
}

// examples is a state in which all examples run on one node, with secrets.
func examples(t testing.TB) store.KV {
	t.Helper()
	kv := mem.New()
	state, err := store.Open(t.Context(), kv)
	if err != nil {
		t.Fatal(err)
	}
	change := func(what string, f func(*store.Snapshot, *store.Tx) error) {
		t.Helper()
		if err := state.Update(t.Context(), f); err != nil {
			t.Fatalf("%s: %v", what, err)
		}
	}
	now := time.Now()
	change("node", func(_ *store.Snapshot, tx *store.Tx) error {
		tx.Put(&holdfast.Node{ID: "n", Name: "n", CPUs: 64, MemBytes: 1 << 40, Gateway: true})
		return nil
	})
	files, err := filepath.Glob("../../../examples/*/compose.yaml")
	if err != nil || len(files) == 0 {
		t.Fatalf("no examples: %v", err)
	}
	for _, file := range files {
		if strings.Contains(file, "/arcade/") {
			continue // needs files that are made first
		}
		p, err := compose.Load(t.Context(), compose.Options{Files: []string{file}})
		if err != nil {
			t.Fatal(err)
		}
		p.Deployment.SessionKeys = map[string]string{}
		for i := range p.Deployment.Services {
			s := &p.Deployment.Services[i]
			hide(s)
			s.DependsOn, s.Image = nil, "image@sha256:"+strings.Repeat("0", 64)
			for j := range s.Routes {
				s.Routes[j].Host = cmp.Or(s.Routes[j].Host, p.Name+".test") // some would be another's
			}
			p.Deployment.SessionKeys[s.Name] = "key"
		}
		for name, v := range p.Deployment.Volumes {
			v.DriverOpts = map[string]string{"o": "password=" + hidden}
			p.Deployment.Volumes[name] = v
		}
		p.Deployment.Origin, p.Deployment.Paths = "n", holdfast.PathSurvey{"n": {}}
		for _, s := range p.Deployment.Services {
			for _, local := range s.LocalData(p.Deployment.Volumes).Paths {
				p.Deployment.Paths["n"][local.Path] = holdfast.PathPresent
			}
		}
		change(file, func(snap *store.Snapshot, tx *store.Tx) error {
			actions, err := plan.Deploy(snap, p.Deployment, now)
			for _, a := range actions {
				a.Apply(tx)
			}
			return err
		})
	}
	for range 3 {
		change("plan", func(snap *store.Snapshot, tx *store.Tx) error {
			actions, _ := plan.Plan(snap, now, rand.New(rand.NewPCG(1, 1)))
			for _, a := range actions {
				a.Apply(tx)
			}
			return nil
		})
		change("run", func(snap *store.Snapshot, tx *store.Tx) error {
			for id := range snap.Replicas.All("") {
				tx.Put(&holdfast.Status{ID: id, Node: "n", State: holdfast.Running, Ready: true, Since: now, ReadyAt: now})
			}
			return nil
		})
	}
	return kv
}

// asGateway opens the state in kv as the gateway does.
func asGateway(t *testing.T, kv store.KV) *remote.KV {
	t.Helper()
	path := filepath.Join(t.TempDir(), "s")
	l, err := net.Listen("unix", path)
	if err != nil {
		t.Fatal(err)
	}
	go remote.Serve(t.Context(), l, kv, Gateway("n"))
	return remote.Dial(remote.Unix(path))
}

// The gateway's view of the examples yields the same tables as the full state, and contains no
// secret of a service.
func TestGatewayNeedsNoMore(t *testing.T) {
	kv := examples(t)
	client := asGateway(t, kv)
	entries, _, err := client.Range(t.Context(), "")
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range entries {
		if len(e.Value) == 0 || bytes.Contains(e.Value, []byte(hidden)) {
			t.Errorf("%s shows as %s", e.Key, e.Value)
		}
	}
	whole, err := store.Open(t.Context(), kv)
	if err != nil {
		t.Fatal(err)
	}
	part, err := store.Open(t.Context(), client)
	if err != nil {
		t.Fatal(err)
	}
	want, got := whole.Snapshot(), part.Snapshot()
	routes := route.Build(want, "n")
	if len(routes.Routes) < 10 || len(routes.Ports) < 10 || len(routes.Problems) > 0 {
		t.Fatalf("%d routes, %d ports, problems %v: this test sees little", len(routes.Routes), len(routes.Ports), routes.Problems)
	}
	if !reflect.DeepEqual(route.Build(got, "n"), routes) {
		t.Error("it routes otherwise")
	}
	if !reflect.DeepEqual(agent.NetworkTable(got, "n"), agent.NetworkTable(want, "n")) {
		t.Error("it resolves names otherwise")
	}
	for key := range want.Services.All("") {
		if !reflect.DeepEqual(got.SessionsOf(key), want.SessionsOf(key)) {
			t.Errorf("%s has other sessions", key)
		}
	}
}

// The view of a node without replicas contains no secret of a service, and yields the same results
// as the full state.
func TestNodesNeedNoMore(t *testing.T) {
	kv := examples(t)
	whole, err := store.Open(t.Context(), kv)
	if err != nil {
		t.Fatal(err)
	}
	view := store.NodeView{
		KV: kv, Node: "other", Snapshot: whole.Snapshot, Redact: outline,
		SharedFile: func(name string) bool { return strings.HasPrefix(name, holdfast.GatewayFile) },
	}
	entries, _, err := view.Range(t.Context(), "")
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range entries {
		if len(e.Value) == 0 || bytes.Contains(e.Value, []byte(hidden)) {
			t.Errorf("%s shows as %s", e.Key, e.Value)
		}
	}
	part, err := store.Open(t.Context(), view)
	if err != nil {
		t.Fatal(err)
	}
	for what, of := range map[string]func(*store.Snapshot) any{
		"routes":  func(s *store.Snapshot) any { return route.Build(s, "other") },
		"names":   func(s *store.Snapshot) any { return agent.NetworkTable(s, "other") },
		"backups": func(s *store.Snapshot) any { return len(backup.Jobs(s)) },
		"images": func(s *store.Snapshot) any {
			var refs []string
			for _, r := range s.Releases.All("") {
				for _, ref := range r.Spec.ImageRefs() {
					refs = append(refs, *ref)
				}
			}
			return refs
		},
	} {
		if !reflect.DeepEqual(of(part.Snapshot()), of(whole.Snapshot())) {
			t.Errorf("it has other %s", what)
		}
	}
}

// The gateway can commit transactions that depend on keys that it sees only in part, or not at all.
func TestGatewayCommits(t *testing.T) {
	kv := examples(t)
	state, err := store.Open(t.Context(), asGateway(t, kv))
	if err != nil {
		t.Fatal(err)
	}
	for _, inFlight := range []int{2, 0} {
		if err := state.Update(t.Context(), func(snap *store.Snapshot, tx *store.Tx) error {
			for _, r := range snap.Releases.All("") {
				tx.Depend(r)
			}
			tx.Put(&holdfast.Drain{Replica: "r", Node: "n", InFlight: inFlight})
			return nil
		}); err != nil {
			t.Fatal(err)
		}
	}
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	if _, err := state.Campaign(ctx, cert.ElectionPrefix+"a.test", "n", time.Minute); err != nil {
		t.Error(err)
	}
	if err := state.Update(ctx, func(_ *store.Snapshot, tx *store.Tx) error {
		tx.Put(&holdfast.Service{App: "a", Name: "b"})
		return nil
	}); !errors.Is(err, holdfast.ErrInvalid) {
		t.Errorf("a service was written: %v", err)
	}
}

func TestChildProcessesWriteOnlyWellFormedRecords(t *testing.T) {
	gateway := Gateway("n")
	for _, tt := range []struct {
		access     remote.Access
		key, value string
		ok         bool
	}{
		{gateway, "drains/r/n", `{"replica":"r","node":"n"}`, true},
		{gateway, "drains/r/m", `{"replica":"r","node":"m"}`, false},
		{gateway, "drains/r/n", `{"replica":"r","node":"m"}`, false},
		{gateway, "occupancies/n", `{"node":"n"}`, true},
		{gateway, "occupancies/m", `{"node":"m"}`, false},
		{gateway, "sealed/k/a", `{"key":"k","name":"b"}`, false},
		{SessionStore, "events/1", `{"id":"1"}`, true},
		{SessionStore, "events/1", `{}`, false},
		{SessionStore, "incarnations/a/b", `{"app":"a","service":"c"}`, false},
	} {
		if got := tt.access.Write(store.Op{Key: "holdfast/" + tt.key, Value: []byte(tt.value)}); got != tt.ok {
			t.Errorf("%s = %s: allowed %v", tt.key, tt.value, got)
		}
	}
}

// BenchmarkShorten measures the cost of reducing a release for the gateway.
func BenchmarkShorten(b *testing.B) {
	entries, _, err := examples(b).Range(b.Context(), "holdfast/releases/")
	if err != nil {
		b.Fatal(err)
	}
	for i := 0; b.Loop(); i++ {
		e := entries[i%len(entries)]
		shorten(e.Key, e.Value)
	}
}

func TestGatewayWrites(t *testing.T) {
	for key, want := range map[string]bool{
		"holdfast/sealed/k/a/b": true, "holdfast/leaders/certificates/x": true,
		"holdfast/leaders/control": false, "holdfast/files/a/gateway:x/d": false, "holdfast/services/a/b": false, "other": false,
	} {
		if got := gatewayWrites(key); got != want {
			t.Errorf("%s: %v", key, got)
		}
	}
	for key, want := range map[string]bool{
		"holdfast/files/a/password/d": false, "holdfast/files/a/gateway:cert/d": true, "holdfast/sealed/k/a": true,
	} {
		if got := gatewayReads(key); got != want {
			t.Errorf("read %s: %v", key, got)
		}
	}
}
