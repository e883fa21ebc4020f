package plan_test

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/plan"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func TestDigest(t *testing.T) {
	a := spec("web", func(s *holdfast.Spec) { s.Labels = map[string]string{"a": "1", "b": "2"} })
	b := spec("web", func(s *holdfast.Spec) { s.Labels = map[string]string{"b": "2", "a": "1"} })
	b.KindReason, b.Replicas = "declared", 7
	if plan.Digest(a) != plan.Digest(b) {
		t.Error("the count or the reason of the kind changes the digest")
	}
	text, err := json.Marshal(a)
	if err != nil {
		t.Fatal(err)
	}
	var back holdfast.Spec
	if err := json.Unmarshal(text, &back); err != nil || plan.Digest(back) != plan.Digest(a) {
		t.Errorf("a spec that went over the wire has another digest (%v)", err)
	}
	b.Process.Env = []string{"A=1"}
	if plan.Digest(a) == plan.Digest(b) {
		t.Error("the environment does not change the digest")
	}
}

// A partial deployment keeps the networks and volumes that the other services use.
func TestDeploySomeServices(t *testing.T) {
	w := newWorld(t)
	d := shop(spec("web"), spec("db", func(s *holdfast.Spec) {
		s.Networks = []holdfast.Attachment{{Network: "back"}}
		s.Mounts = []holdfast.Mount{{Type: "volume", Source: "data", Target: "/data"}}
	}))
	d.Networks["back"] = holdfast.Network{Name: "shop_back"}
	d.Volumes = map[string]holdfast.Volume{"data": {Name: "shop_data"}}
	w.deploy(d)
	before, _ := w.snap().Apps.Get("shop")
	w.deploy(shop(spec("web", func(s *holdfast.Spec) { s.Image = "web:2" })))
	after, _ := w.snap().Apps.Get("shop")
	if after.Volumes["data"].Name != "shop_data" || after.Networks["back"].Subnet != before.Networks["back"].Subnet {
		t.Errorf("the app is left with %v and %v", after.Networks, after.Volumes)
	}
}

func TestDeployRefuses(t *testing.T) {
	subnet := netip.MustParsePrefix
	cases := []struct {
		name   string
		change func(*holdfast.Deployment)
		kind   error
		want   string
	}{
		{"app name", func(d *holdfast.Deployment) { d.Name = "../etc" }, holdfast.ErrInvalid, `app name "../etc"`},
		{"service name", func(d *holdfast.Deployment) { d.Services[0].Name = "Web" }, holdfast.ErrInvalid, `service name "Web"`},
		{"twice", func(d *holdfast.Deployment) { d.Services = append(d.Services, d.Services[0]) }, holdfast.ErrInvalid, "defined twice"},
		{"no image", func(d *holdfast.Deployment) { d.Services[0].Image = "" }, holdfast.ErrInvalid, "web: no image"},
		{"mode", func(d *holdfast.Deployment) { d.Services[0].Mode = "some" }, holdfast.ErrInvalid, `mode "some"`},
		{"count", func(d *holdfast.Deployment) { d.Services[0].Replicas = -1 }, holdfast.ErrInvalid, "-1 replicas"},
		{"network", func(d *holdfast.Deployment) { d.Services[0].Networks[0].Network = "x" }, holdfast.ErrInvalid, "network x is not defined"},
		{"volume", func(d *holdfast.Deployment) {
			d.Services[0].Mounts = []holdfast.Mount{{Type: "volume", Source: "x"}}
		}, holdfast.ErrInvalid, "volume x is not defined"},
		{"file", func(d *holdfast.Deployment) {
			d.Services[0].Files = []holdfast.FileMount{{Name: "key", Digest: "sha256:00"}}
		}, holdfast.ErrInvalid, "file key (sha256:00) is missing"},
		{"file content", func(d *holdfast.Deployment) {
			d.Files = []holdfast.File{{Name: "key", Digest: "sha256:00", Data: []byte("x")}}
		}, holdfast.ErrInvalid, "does not have digest"},
		{"dependency", func(d *holdfast.Deployment) {
			d.Services[0].DependsOn = []holdfast.Dependency{{Service: "db", Condition: "started"}}
		}, holdfast.ErrInvalid, "depends on service db, which does not exist"},
		{"condition", func(d *holdfast.Deployment) {
			d.Services[0].DependsOn = []holdfast.Dependency{{Service: "web", Condition: "maybe"}}
		}, holdfast.ErrInvalid, `unknown condition "maybe"`},
		{"cycle", func(d *holdfast.Deployment) {
			d.Services = append(d.Services, spec("api", dependencies("db")), spec("db", dependencies("api")))
		}, holdfast.ErrInvalid, "api → db → api"},
		{"network of nobody", func(d *holdfast.Deployment) { d.Services[0].NetworkMode = "service:x" }, holdfast.ErrInvalid, "shares the network of service x"},
		{"constraint", func(d *holdfast.Deployment) { d.Services[0].Placement.Constraints = []string{"node.colour == red"} }, holdfast.ErrInvalid, `no such key "node.colour"`},
		{"constraint form", func(d *holdfast.Deployment) { d.Services[0].Placement.Constraints = []string{"node.id"} }, holdfast.ErrInvalid, "not of the form"},
		{"cron", func(d *holdfast.Deployment) { d.Services[0].Triggers = []holdfast.Trigger{{Cron: "every day"}} }, holdfast.ErrInvalid, `trigger "every day"`},
		{"timezone", func(d *holdfast.Deployment) {
			d.Services[0].Triggers = []holdfast.Trigger{{Cron: "@daily", Timezone: "Mars/Base"}}
		}, holdfast.ErrInvalid, `unknown timezone "Mars/Base"`},
		{"fixed address of several", func(d *holdfast.Deployment) {
			d.Services[0].Replicas = 2
			d.Services[0].Networks[0].IPv4 = netip.MustParseAddr("10.9.0.9")
		}, holdfast.ErrInvalid, "for one replica only"},
		{"fixed address outside", func(d *holdfast.Deployment) {
			d.Networks["default"] = holdfast.Network{Name: "shop_default", Subnet: subnet("10.8.0.0/24")}
			d.Services[0].Networks[0].IPv4 = netip.MustParseAddr("10.9.0.9")
		}, holdfast.ErrInvalid, "outside of subnet"},
		{"subnet", func(d *holdfast.Deployment) {
			d.Networks["default"] = holdfast.Network{Name: "shop_default", Subnet: subnet("10.50.1.0/24")}
		}, holdfast.ErrConflict, "overlaps 10.50.0.0/16"},
		{"network name", func(d *holdfast.Deployment) { d.Networks["default"] = holdfast.Network{Name: "other_net"} }, holdfast.ErrConflict, "taken by another app"},
		{"external network", func(d *holdfast.Deployment) {
			d.Networks["default"] = holdfast.Network{Name: "nowhere", External: true}
		}, holdfast.ErrNotFound, "external network nowhere"},
		{"port", func(d *holdfast.Deployment) { d.Services[0].Ports = []holdfast.Port{tcp(443, "")} }, holdfast.ErrConflict, "443/tcp is already published by service edge of app other"},
		{"port of one address", func(d *holdfast.Deployment) { d.Services[0].Ports = []holdfast.Port{tcp(443, "127.0.0.1")} }, holdfast.ErrConflict, "443/tcp"},
		{"port twice", func(d *holdfast.Deployment) {
			d.Services[0].Ports = []holdfast.Port{tcp(90, "")}
			d.Services = append(d.Services, spec("zap", func(s *holdfast.Spec) { s.Ports = []holdfast.Port{tcp(90, "")} }))
		}, holdfast.ErrConflict, "90/tcp is already published by service"},
		{"volume options", func(d *holdfast.Deployment) {
			d.Volumes = map[string]holdfast.Volume{"data": {Name: "other_data", DriverOpts: map[string]string{"type": "nfs"}}}
		}, holdfast.ErrConflict, "exists in app other with other options"},
	}
	w := newWorld(t)
	w.deploy(holdfast.Deployment{
		Name: "other", Networks: map[string]holdfast.Network{"net": {Name: "other_net", Subnet: subnet("10.50.0.0/16")}},
		Volumes: map[string]holdfast.Volume{"data": {Name: "other_data"}},
		Services: []holdfast.Spec{spec("edge", func(s *holdfast.Spec) {
			s.Networks, s.Ports = nil, []holdfast.Port{tcp(443, "")}
		})},
	})
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			d := shop(spec("web"))
			c.change(&d)
			_, err := plan.Deploy(w.snap(), d, start)
			if err == nil || !strings.Contains(err.Error(), c.want) {
				t.Fatalf("got error %v, want one with %q", err, c.want)
			}
			expectKind(t, err, c.kind)
		})
	}
}

func dependencies(service string) func(*holdfast.Spec) {
	return func(s *holdfast.Spec) { s.DependsOn = []holdfast.Dependency{{Service: service, Condition: "started"}} }
}

func tcp(port uint16, ip string) holdfast.Port {
	return holdfast.Port{Target: 80, Published: port, HostIP: ip, Protocol: "tcp", Mode: "ingress"}
}

func TestPortOfARange(t *testing.T) {
	w := newWorld(t)
	ranged := holdfast.Port{Target: 80, First: 65534, Last: 65535, Protocol: "tcp", Mode: "ingress"}
	d := shop(spec("edge", func(s *holdfast.Spec) { s.Ports = []holdfast.Port{tcp(65534, "")} }), spec("web", func(s *holdfast.Spec) { s.Ports = []holdfast.Port{ranged} }))
	w.deploy(d)
	rel, _ := w.snap().Releases.Get(store.ReleaseKey("shop", "web", 1))
	if got := rel.Spec.Ports[0].Published; got != 65535 {
		t.Errorf("port %d was chosen", got)
	}
	if again := w.deploy(d); plan.Changes(again) {
		t.Errorf("deployed again, it does %v", again)
	}
	d.Services = append(d.Services, spec("more", func(s *holdfast.Spec) { s.Ports = []holdfast.Port{ranged} }))
	_, err := plan.Deploy(w.snap(), d, start)
	if err == nil || !strings.Contains(err.Error(), "all ports from 65534 to 65535 are in use") {
		t.Errorf("a third on two ports: %v", err)
	}
}

// A network that took a LAN's addresses would cut the machine off from it.
func TestNetworksAvoidHostRoutes(t *testing.T) {
	w := newWorld(t)
	lan := netip.MustParsePrefix("10.208.0.0/19")
	w.put(&holdfast.Node{ID: "n1", Name: "one", Ranges: []netip.Prefix{lan}})
	w.deploy(shop(spec("web")))
	app, _ := w.snap().Apps.Get("shop")
	if got := app.Networks["default"].Subnet; !got.IsValid() || got.Overlaps(lan) {
		t.Errorf("the network has %s, beside %s", got, lan)
	}
}

// A Compose file may name any subnet that does not overlap a host route, such as a leftover Docker
// bridge of the same app.
func TestExplicitSubnetMustAvoidHostRoutes(t *testing.T) {
	w := newWorld(t)
	node := &holdfast.Node{ID: "n1", Name: "one", Ranges: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8"), netip.MustParsePrefix("172.20.0.0/16")}}
	w.put(node)
	d := shop(spec("web"))
	name := func(subnet string) {
		d.Networks = map[string]holdfast.Network{"default": {Name: "shop_default", Subnet: netip.MustParsePrefix(subnet)}}
	}
	name("172.20.3.0/24")
	_, err := plan.Deploy(w.snap(), d, w.now)
	expectKind(t, err, holdfast.ErrConflict)
	for _, part := range []string{"node one to 172.20.0.0/16", "docker network rm shop_default"} {
		if !strings.Contains(fmt.Sprint(err), part) {
			t.Errorf("%v does not say %q", err, part)
		}
	}
	name("10.5.0.0/24")
	w.deploy(d)
	node.Ranges = []netip.Prefix{netip.MustParsePrefix("10.5.0.0/24")} // a later route does not block a running app
	w.put(node)
	w.deploy(d)
}

func TestDeployIsIdempotent(t *testing.T) {
	w := newWorld(t)
	d := shop(spec("web", func(s *holdfast.Spec) { s.Ports = []holdfast.Port{{Target: 80, Protocol: "tcp", Mode: "ingress"}} }), spec("db"))
	d.Services[0].Files = []holdfast.FileMount{{Name: "key", Digest: "sha256:9834876dcfb05cb167a5c24953eba58c4ac89b1adf57f28f2f9d09af107ee8f0", Secret: true}}
	d.Files = []holdfast.File{{Name: "key", Secret: true, Digest: d.Services[0].Files[0].Digest, Data: []byte("aaa")}}
	w.deploy(d)
	if again := w.deploy(d); plan.Changes(again) {
		t.Errorf("deployed again, it does %v", again)
	}
	app, _ := w.snap().Apps.Get("shop")
	if net := app.Networks["default"]; !net.Subnet.IsValid() || !net.Subnet.Contains(w.service("web").VIPs["default"]) {
		t.Errorf("network %+v, service addresses %v", net, w.service("web").VIPs)
	}
	rel, _ := w.snap().Releases.Get(store.ReleaseKey("shop", "web", 1))
	if rel.Spec.Ports[0].Published != 30000 {
		t.Errorf("port %d was chosen", rel.Spec.Ports[0].Published)
	}
	// The allocated port and address carry over to the next release. A secret's content is deleted
	// with the last release that mounts it.
	d.Services[0].Image, d.Services[0].Files, d.Files = "web:2", nil, nil
	vip := w.service("web").VIPs["default"]
	w.deploy(d)
	rel, _ = w.snap().Releases.Get(store.ReleaseKey("shop", "web", 2))
	if rel.Spec.Ports[0].Published != 30000 || w.service("web").VIPs["default"] != vip {
		t.Errorf("the next release has port %d and address %v", rel.Spec.Ports[0].Published, w.service("web").VIPs)
	}
	if n := w.snap().Files.Len(); n != 1 {
		t.Errorf("%d files while release 1 can be gone back to", n)
	}
	for i := range 12 {
		w.put(node("a"))
		d.Services[0].Image = "web:" + strings.Repeat("x", i+1)
		w.deploy(d)
		w.settle()
		w.now = w.now.Add(10 * time.Second)
		w.settle()
	}
	if n := w.snap().Files.Len(); n != 0 {
		t.Errorf("%d files that no release mounts", n)
	}
	if first := w.snap().Releases; first.Len() > 12 {
		t.Errorf("%d releases are kept", first.Len())
	}
}

func TestExternalNetworkIsShared(t *testing.T) {
	w := newWorld(t)
	w.put(node("a"))
	w.deploy(shop(spec("web")))
	side := holdfast.Deployment{
		Name: "side", Services: []holdfast.Spec{spec("web")},
		Networks: map[string]holdfast.Network{"default": {Name: "shop_default", External: true}},
	}
	w.deploy(side)
	w.settle()
	seen := map[netip.Addr]bool{}
	for _, r := range w.snap().Replicas.All("") {
		seen[r.Addresses["default"]] = true
	}
	for _, s := range w.snap().Services.All("") {
		seen[s.VIPs["default"]] = true
	}
	if len(seen) != 4 {
		t.Errorf("two replicas and two services have the addresses %v", seen)
	}
	_, err := plan.Down(w.snap(), "shop")
	expectKind(t, err, holdfast.ErrConflict)
}

func TestRestartWithDependency(t *testing.T) {
	w := newWorld(t)
	dep := func(s *holdfast.Spec) {
		s.DependsOn = []holdfast.Dependency{{Service: "db", Condition: "started", Restart: true}}
	}
	w.deploy(shop(spec("db"), spec("api", dep), spec("web")))
	w.deploy(shop(spec("db", func(s *holdfast.Spec) { s.Image = "db:2" }), spec("api", dep), spec("web")))
	if db, api, web := w.service("db").Release, w.service("api").Release, w.service("web").Release; db != 2 || api != 2 || web != 1 {
		t.Errorf("releases db %d, api %d, web %d", db, api, web)
	}
}

func TestRollbackNamesRevertedSecrets(t *testing.T) {
	w := newWorld(t)
	release := func(number int, digest string) *holdfast.Release {
		files := []holdfast.FileMount{{Name: "pw", Secret: true, Digest: digest}, {Name: "same", Digest: "x"}}
		return &holdfast.Release{App: "shop", Service: "web", Number: number, Outcome: holdfast.Done, Spec: holdfast.Spec{Files: files}}
	}
	w.put(&holdfast.Service{App: "shop", Name: "web", Release: 2, Stable: 2}, release(1, "old"), release(2, "new"))
	actions, err := plan.Rollback(w.snap(), "shop", "web", 0, w.now)
	if err != nil || len(actions) != 2 || !actions[1].Note || actions[1].Text != "secret pw reverts to its content in release 1" {
		t.Errorf("got %v, %v", actions, err)
	}
}

func TestDeployNotesRoutesOfOtherAppsOnItsHosts(t *testing.T) {
	routed := func(app, host, path string) holdfast.Deployment {
		web := spec("web")
		web.Routes = []holdfast.Route{{Host: host, PathPrefix: path, Port: 80}}
		d := shop(web)
		d.Name = app
		return d
	}
	snap := store.NewSnapshot(1, &holdfast.Service{App: "eve", Name: "web", Release: 1},
		&holdfast.Release{App: "eve", Service: "web", Number: 1, Spec: routed("eve", "Pay.example.", "/login").Services[0]})
	for host, want := range map[string]bool{"pay.example": true, "other.example": false, "": false} {
		actions, err := plan.Deploy(snap, routed("pay", host, "/"), time.Now())
		noted := slices.ContainsFunc(actions, func(a plan.Action) bool {
			return a.Note && strings.Contains(a.Text, "/login belongs to service eve/web")
		})
		if err != nil || noted != want {
			t.Errorf("host %q: noted %t, %v", host, noted, err)
		}
	}
}

func TestDeployReplication(t *testing.T) {
	volume := func(size int64) holdfast.Volume {
		return holdfast.Volume{Name: "shop_data", Replication: &holdfast.Replication{Replicas: 3, Size: size << 30, Durability: holdfast.DurabilityRequired}}
	}
	local := holdfast.Volume{Name: "shop_data"}
	record := func(app string) any {
		return &holdfast.ReplicatedVolume{Database: holdfast.Database{App: app, Volume: "shop_data", ID: "1"}, Replication: *volume(2).Replication}
	}
	deployment := func(v holdfast.Volume) holdfast.Deployment {
		d := shop(spec("web", func(s *holdfast.Spec) {
			s.Kind, s.Mounts = holdfast.Stateful, []holdfast.Mount{{Type: "volume", Source: "data", Target: "/data"}}
		}))
		d.Volumes = map[string]holdfast.Volume{"data": v}
		return d
	}
	expect := func(want string, snap *store.Snapshot, d holdfast.Deployment) {
		t.Helper()
		actions, err := plan.Deploy(snap, d, time.Time{})
		if got := fmt.Sprint(actions, err); !strings.Contains(got, want) || err == nil && !plan.Changes(actions) {
			t.Errorf("got %s, want %q", got, want)
		}
	}
	state := func(records ...any) *store.Snapshot { return store.NewSnapshot(1, records...) }
	expect("at least 2048m", state(record("shop")), deployment(volume(1)))
	expect("replicated volume of app blog", state(record("blog")), deployment(local))
	expect("still replicated", state(record("shop")), deployment(holdfast.Volume{Name: "shop_data", External: true}))
	expect("while app blog uses it", state(&holdfast.App{Name: "blog", Volumes: deployment(local).Volumes}), deployment(volume(2)))
	expect("holds a replicated database", state(&holdfast.Database{App: "shop", Volume: "shop_data"}), deployment(volume(2)))
	expect("different versions", state(&holdfast.Node{ID: "a", Version: "1"}, &holdfast.Node{ID: "b", Version: "2"}), deployment(volume(2)))
	global, anonymous := deployment(local), deployment(volume(2))
	global.Services[0].Mode, anonymous.Services[0].ImageVolumes = holdfast.Global, []string{"/data", "/cache"}
	expect("still replicated", state(record("shop")), global)
	expect("anonymous volume at /cache", state(), anonymous)

	w := newWorld(t)
	w.deploy(deployment(volume(2)))
	expect("size 3GiB", w.snap(), deployment(volume(3)))
	expect("stop replicating volume shop_data", w.snap(), deployment(local))
}
