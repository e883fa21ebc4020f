package server_test

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/server/servertest"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// site returns an app with one service on the host <app>.test, modified by change.
func site(app string, change func(*holdfast.Deployment, *holdfast.Spec)) holdfast.Deployment {
	d := holdfast.Deployment{Name: app, Services: []holdfast.Spec{web("web:1", 1)}}
	d.Services[0].Routes[0].Host = strings.ReplaceAll(app, "_", "-") + ".test"
	if change != nil {
		change(&d, &d.Services[0])
	}
	return d
}

func wantError(t *testing.T, err, kind error, text string) {
	t.Helper()
	if !errors.Is(err, kind) || !strings.Contains(err.Error(), text) {
		t.Errorf("got %v, want %v with %q", err, kind, text)
	}
}

func (w *accessFixture) deployAs(t *testing.T, user string, d holdfast.Deployment) error {
	_, err := w.clients[user].Deploy(t.Context(), d, false)
	return err
}

// listenOn gives the nodes listen addresses.
func (w *accessFixture) listenOn(t *testing.T) {
	check(t, w.Store.Update(t.Context(), func(snap *store.Snapshot, tx *store.Tx) error {
		for _, was := range snap.Nodes.All("") {
			n := *was
			n.HTTP, n.HTTPS, n.Registry = ":8000", ":443", "127.0.0.1:5050"
			n.Address = netip.MustParseAddr("203.0.113.1")
			tx.Put(&n)
		}
		return nil
	}))
}

func published(port uint16, mode string) []holdfast.Port {
	return []holdfast.Port{{Target: 81, Published: port, Protocol: "tcp", Mode: mode}}
}

func TestWhatAScopedDeployerMayNotDeploy(t *testing.T) {
	w := newAccessFixture(t)
	w.listenOn(t)
	w.Volumes.Add(api.VolumeInfo{Name: "shop_etc", HasDriverOpts: true})
	type (
		D = holdfast.Deployment
		S = holdfast.Spec
	)
	check(t, w.deployAs(t, "admin", D{Name: "bank", Networks: map[string]holdfast.Network{"n": {Name: "bank_n", Subnet: netip.MustParsePrefix("198.51.100.0/24")}}}))
	for want, change := range map[string]func(*D, *S){
		"with runtime":                   func(_ *D, s *S) { s.Runtime = "crun" },
		"with annotations":               func(_ *D, s *S) { s.Annotations = map[string]string{"run.oci.hooks.stdout": "/etc/passwd"} },
		"oom_score_adj":                  func(_ *D, s *S) { s.Process.OOMScoreAdj = -1000 },
		"privileged hook":                func(_ *D, s *S) { s.Hooks.PreStop = []holdfast.Hook{{Command: []string{"sh"}, Privileged: true}} },
		"port of mode host":              func(_ *D, s *S) { s.Ports = published(2222, "host") },
		"publish port 443":               func(_ *D, s *S) { s.Ports = published(443, "ingress") },
		"publish port 8000":              func(_ *D, s *S) { s.Ports = published(8000, "ingress") },
		"publish port 5050":              func(_ *D, s *S) { s.Ports = published(0, "ingress"); s.Ports[0].First, s.Ports[0].Last = 5049, 5051 },
		`route host "*"`:                 func(_ *D, s *S) { s.Routes[0].Host = "" },
		`route host "*.test"`:            func(_ *D, s *S) { s.Routes[0].Host = "*.test" },
		"the node's registry":            func(_ *D, s *S) { s.Image = "localhost:5050/holdfast.local/blog/web:1" },
		"DNS server 127.0.0.53":          func(_ *D, s *S) { s.DNS.Servers = []string{"1.1.1.1", "127.0.0.53"} },
		"DNS server 10.208.0.5":          func(_ *D, s *S) { s.DNS.Servers = []string{"10.208.0.5"} },
		"DNS server 0.0.0.0":             func(_ *D, s *S) { s.DNS.Servers = []string{"0.0.0.0"} },
		"DNS server ::ffff:198.51.100.2": func(_ *D, s *S) { s.DNS.Servers = []string{"::ffff:198.51.100.2"} },
		"DNS server 203.0.113.1":         func(_ *D, s *S) { s.DNS.Servers = []string{"203.0.113.1"} },
		"sessions.store": func(_ *D, s *S) {
			s.Sessions = &holdfast.Sessions{Mode: holdfast.SharedSessions, Store: "redis://10.208.0.5"}
		},
		"auth.forward.url": func(_ *D, s *S) {
			s.Routes[0].Auth = &holdfast.Auth{Forward: &holdfast.ForwardAuth{URL: "http://10.208.0.5"}}
		},
		"with driver_opts": func(d *D, _ *S) { d.Volumes = map[string]holdfast.Volume{"v": {Name: "shop_etc", External: true}} },
		"volume v#2 (bank_2)": func(d *D, s *S) {
			s.Mounts = []holdfast.Mount{{Type: "volume", Source: "v", Target: "/v", PerSlot: true}}
			d.Volumes = map[string]holdfast.Volume{"v#1": {Name: "shop_1"}, "v#2": {Name: "bank_2"}}
		},
		"subnet 8.8.8.0/24": func(d *D, _ *S) {
			d.Networks = map[string]holdfast.Network{"n": {Name: "shop_n", Subnet: netip.MustParsePrefix("8.8.8.0/24")}}
		},
	} {
		wantError(t, w.deployAs(t, "scoped", site("shop", change)), holdfast.ErrForbidden, want)
	}
	check(t, w.deployAs(t, "scoped", site("shop", func(d *D, s *S) {
		s.Ports, s.Security.CapDrop, s.Security.IPC = published(8080, "ingress"), []string{"ALL"}, "private"
		s.DNS.Servers = []string{"1.1.1.1"}
		d.Volumes = map[string]holdfast.Volume{"db_data": {Name: "shop_db_data"}}
		d.Networks = map[string]holdfast.Network{"n": {Name: "shop_n", Subnet: netip.MustParsePrefix("10.210.0.0/24")}}
	})))
	for _, user := range []string{"admin", "scoped"} {
		check(t, w.deployAs(t, user, site("shop", func(_ *D, s *S) { s.DNS.Servers = []string{"192.168.1.1"} })))
	}
}

func TestADigestDoesNotOpenAnotherAppsImage(t *testing.T) {
	w := newAccessFixture(t)
	c, ctx := w.clients["scoped"], t.Context()
	digest := func(digit string) string { return "sha256:" + strings.Repeat(digit, 64) }
	running := func(app, ref string) holdfast.Deployment {
		return site(app, func(_ *holdfast.Deployment, s *holdfast.Spec) { s.Image = ref })
	}
	for name, digit := range map[string]string{
		"holdfast.local/blog/web:1": "1", "": "2", "holdfast.local/shop/web:1": "4", "holdfast.local/blog/same:1": "4", "nginx:1": "5",
	} {
		w.Images.Add(api.Image{Name: name, Digest: digest(digit)})
	}
	check(t, w.deployAs(t, "admin", running("blog", "holdfast.local/blog/web:2@"+digest("3")))) // only other nodes have it
	for _, digit := range []string{"1", "2", "3"} {
		for _, ref := range []string{"holdfast.local/shop/web:1@" + digest(digit), "nginx@" + digest(digit)} {
			_, inspect := c.Image(ctx, ref)
			_, pull := c.Pull(ctx, ref, api.PullOptions{}, func(api.PullProgress) {})
			for _, err := range []error{
				inspect, pull, c.Tag(ctx, ref, "holdfast.local/shop/stolen:1"),
				c.Push(ctx, ref, api.RegistryAuth{Username: "eve"}, func(api.PullProgress) {}),
				w.deployAs(t, "scoped", running("shop", ref)),
				w.deployAs(t, "scoped", site("shop", func(_ *holdfast.Deployment, s *holdfast.Spec) {
					s.Mounts = []holdfast.Mount{{Type: "image", Source: ref, Target: "/stolen"}}
				})),
			} {
				wantError(t, err, holdfast.ErrForbidden, "digest")
			}
		}
	}
	for _, ref := range []string{"holdfast.local/shop/web:1@" + digest("4"), "nginx:1@" + digest("5"), "redis@" + digest("6")} {
		check(t, w.deployAs(t, "scoped", running("shop", ref)))
	}
	for _, user := range []string{"admin", "scoped"} {
		check(t, w.deployAs(t, user, running("shop", "holdfast.local/shop/web:1@"+digest("2"))))
	}
}

func TestADeployerCannotUseAnAdminsService(t *testing.T) {
	w := newAccessFixture(t)
	c, ctx := w.clients["scoped"], t.Context()
	_, err := c.Exec(ctx, w.shop, api.ExecSpec{Args: []string{"true"}, Privileged: true})
	wantError(t, err, holdfast.ErrForbidden, "--privileged")

	check(t, w.deployAs(t, "admin", site("shop", func(_ *holdfast.Deployment, s *holdfast.Spec) { s.NetworkMode, s.Routes = "host", nil })))
	for v, err := range c.WatchApp(ctx, "shop", 0) {
		check(t, err)
		replicas := v.Services[0].Replicas
		if i := slices.IndexFunc(replicas, func(r api.ReplicaView) bool { return r.Release == 2 }); i >= 0 {
			_, err = c.Forward(ctx, replicas[i].ID, 5050)
			wantError(t, err, holdfast.ErrForbidden, "network_mode host")
			break
		}
	}
	wantError(t, w.deployAs(t, "scoped", site("shop", func(d *holdfast.Deployment, s *holdfast.Spec) {
		sidecar := *s
		sidecar.Name, sidecar.NetworkMode, sidecar.Routes = "sidecar", "service:web", nil
		d.Services, d.NoRecreate = append(d.Services, sidecar), true // web keeps the admin's release
	})), holdfast.ErrForbidden, "namespaces of service web")

	check(t, w.deployAs(t, "admin", site("shop", nil)))
	_, err = c.Rollback(ctx, "shop", "web", 2, false)
	wantError(t, err, holdfast.ErrForbidden, "network_mode host")
}

func TestHostsAndPortsHaveOneOwner(t *testing.T) {
	w := newAccessFixture(t)
	w.listenOn(t)
	on := func(app, host string) holdfast.Deployment {
		return site(app, func(_ *holdfast.Deployment, s *holdfast.Spec) { s.Routes[0].Host = host })
	}
	check(t, w.deployAs(t, "scoped", on("shop", "new.test")))
	check(t, w.deployAs(t, "admin", on("news", "shop.test")))
	_, err := w.Client.Rollback(t.Context(), "shop", "web", 1, false)
	wantError(t, err, holdfast.ErrConflict, "news/web")

	check(t, w.deployAs(t, "admin", on("blog", "")))
	wantError(t, w.deployAs(t, "scoped", on("shop", "www.example")), holdfast.ErrForbidden, `app blog serves "*"`)
	check(t, w.deployAs(t, "scoped", on("shop", "new.test")))

	proxy := func(port uint16) holdfast.Deployment {
		return site("proxy", func(_ *holdfast.Deployment, s *holdfast.Spec) { s.Routes, s.Ports = nil, published(port, "host") })
	}
	wantError(t, w.deployAs(t, "admin", proxy(8000)), holdfast.ErrConflict, "serves the routes of app blog")
	check(t, w.deployAs(t, "admin", proxy(443))) // no route has TLS
	secure := on("shop", "new.test")
	secure.Services[0].Routes[0].TLS = &holdfast.TLS{From: holdfast.CertLocal}
	wantError(t, w.deployAs(t, "scoped", secure), holdfast.ErrConflict, "need port 443/tcp")
}

func TestVolumesKeepTheirOwnerAfterDown(t *testing.T) {
	w := newAccessFixture(t)
	ctx := t.Context()
	with := func(app, key, name string) holdfast.Deployment {
		return holdfast.Deployment{Name: app, Volumes: map[string]holdfast.Volume{key: {Name: name}}}
	}
	check(t, w.deployAs(t, "admin", with("shop_eu", "data", "shop_eu_data")))
	check(t, w.deployAs(t, "admin", with("books", "data", "shop_ledger")))
	check(t, w.Store.Update(ctx, func(_ *store.Snapshot, tx *store.Tx) error {
		tx.Delete(&holdfast.App{Name: "shop_eu"})
		tx.Delete(&holdfast.App{Name: "books"})
		return nil
	}))
	for _, name := range []string{"shop_eu_data", "shop_eu_anonymous", "shop_ledger"} {
		w.Volumes.Add(api.VolumeInfo{Name: name})
		wantError(t, w.clients["scoped"].RemoveVolume(ctx, name), holdfast.ErrForbidden, "another app")
		wantError(t, w.deployAs(t, "scoped", with("shop", "v", name)), holdfast.ErrForbidden, name)
	}
	wantError(t, w.deployAs(t, "admin", with("shop", "eu_data", "shop_eu_data")), holdfast.ErrConflict, "belongs to app shop_eu")
	check(t, w.Client.RemoveVolume(ctx, "shop_ledger"))
	check(t, w.deployAs(t, "scoped", with("shop", "ledger", "shop_ledger")))
}

func TestAnEncryptedNetworkNeedsWireGuard(t *testing.T) {
	w := newAccessFixture(t)
	join := func(name, mode string) {
		check(t, w.Store.Update(t.Context(), func(_ *store.Snapshot, tx *store.Tx) error {
			tx.Put(&holdfast.Node{ID: name, Name: name, Link: holdfast.Link{Mode: mode}})
			return nil
		}))
	}
	d := holdfast.Deployment{Name: "bank", Networks: map[string]holdfast.Network{"n": {Name: "bank_n", Encrypted: true}}}
	join("second", "auto")
	wantError(t, w.deployAs(t, "admin", d), holdfast.ErrConflict, "--network wireguard")
	join("second", "wireguard")
	check(t, w.deployAs(t, "admin", d))
	join("third", "auto")
	check(t, w.deployAs(t, "admin", d))
}

// The API is public: a client need not have loaded a Compose file.
func TestTheServerValidatesDeployments(t *testing.T) {
	c := servertest.Start(t).Client
	type S = holdfast.Spec
	for want, change := range map[string]func(*S){
		"deploy.replicas":     func(s *S) { s.Replicas = 10_001 },
		"scale.max":           func(s *S) { s.Scale = &holdfast.Scale{Max: 2e9} },
		"not a host name":     func(s *S) { s.Routes[0].Host = "blog.test." },
		"kernel.core_pattern": func(s *S) { s.Security.Sysctls = map[string]string{"kernel.core_pattern": "|/x"} },
		"subpath":             func(s *S) { s.Mounts = []holdfast.Mount{{Type: "image", Source: "a", Target: "/a", Subpath: "../.."}} },
		"configs.0.mode":      func(s *S) { s.Files = []holdfast.FileMount{{Target: "/a", Mode: 0o4755}} },
		"an interval":         func(s *S) { s.Health.Liveness = &holdfast.Probe{TCP: 80} },
		"unknown mode":        func(s *S) { s.Ports = published(8080, "") },
		"schedule.0.cron":     func(s *S) { s.Triggers = []holdfast.Trigger{{Cron: "TZ=UTC"}} },
		"no file":             func(s *S) { s.Routes[0].BasicAuth = &holdfast.BasicAuth{} },
		"control character": func(s *S) {
			s.Routes[0].RequestHeaders = &holdfast.HeaderEdits{Set: map[string]string{"A": "b\r\nC: d"}}
		},
		"token.at": func(s *S) {
			s.Sessions = &holdfast.Sessions{Mode: holdfast.OwnedSessions, By: holdfast.SessionName{Token: holdfast.DatagramToken{At: -1, Bytes: 1}}}
		},
	} {
		_, err := c.Deploy(t.Context(), site("shop", func(_ *holdfast.Deployment, s *S) { change(s) }), false)
		wantError(t, err, holdfast.ErrInvalid, want)
	}
}

func TestTheServerValidatesCombinations(t *testing.T) {
	c := servertest.Start(t).Client
	type (
		D = holdfast.Deployment
		S = holdfast.Spec
	)
	add := func(d *D, name, networkMode string, mode holdfast.Mode, replicas int) {
		s := web("web:1", replicas)
		s.Name, s.NetworkMode, s.Mode, s.Routes, s.Networks = name, networkMode, mode, nil, nil
		d.Services = append(d.Services, s)
	}
	mount := func(d *D, s *S, snapshots *holdfast.SnapshotPolicy) {
		d.Volumes = map[string]holdfast.Volume{"v": {Name: "shop_v", Snapshots: snapshots}}
		s.Mounts = []holdfast.Mount{{Type: "volume", Source: "v", Target: "/v"}}
	}
	toZero := &holdfast.Scale{Max: 2, Use: 1, Window: 1, Burst: 1, Down: 1, Idle: 1, UpRate: 2, DownRate: 2, Signals: []holdfast.Signal{{Kind: holdfast.CPU, Target: 1}}}
	for want, change := range map[string]func(*D, *S){
		"names a single container": func(_ *D, s *S) { s.ContainerName, s.Replicas = "a", 2 },
		"not a valid DNS name":     func(_ *D, s *S) { s.ContainerName = "a b" },
		"web has 1 replicas":       func(d *D, _ *S) { add(d, "side", "service:web", holdfast.Replicated, 2) },
		"no network of its own": func(d *D, _ *S) {
			add(d, "a", "service:web", holdfast.Replicated, 1)
			add(d, "b", "service:a", holdfast.Replicated, 1)
		},
		"cannot wait for a job": func(d *D, s *S) {
			s.DependsOn = []holdfast.Dependency{{Service: "j", Condition: "completed"}}
			add(d, "j", "", holdfast.Job, 1)
		},
		"write the same data":   func(d *D, s *S) { mount(d, s, nil); s.Kind, s.Update.Order = holdfast.Stateful, "start-first" },
		"same port of the node": func(_ *D, s *S) { s.NetworkMode, s.Routes, s.Rollback.Order = "host", nil, "start-first" },
		"nothing would start":   func(_ *D, s *S) { s.Scale, s.Routes = toZero, nil },
		"ports in mode host":    func(_ *D, s *S) { s.Scale, s.Ports = toZero, published(8080, "host") },
		"service web is global": func(d *D, s *S) {
			mount(d, s, &holdfast.SnapshotPolicy{Every: holdfast.Duration(time.Hour), Keep: 1, Copies: 1})
			s.Mode = holdfast.Global
		},
		"is the service itself":        func(_ *D, s *S) { s.Routes[0].Mirror = &holdfast.Mirror{Service: "web", Port: 80, Percent: 1} },
		"is routed twice":              func(_ *D, s *S) { s.Routes = append(s.Routes, s.Routes[0]) },
		"site is served by every node": func(_ *D, s *S) { s.Static = &holdfast.Static{} },
		"has no subnet": func(d *D, s *S) {
			d.Networks = map[string]holdfast.Network{"n": {Name: "shop_n"}}
			s.Networks, s.Update.Order, s.Rollback.Order = []holdfast.Attachment{{Network: "n", IPv4: netip.MustParseAddr("10.208.0.9")}}, "stop-first", "stop-first"
		},
	} {
		_, err := c.Deploy(t.Context(), site("shop", change), true)
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want an error with %q", err, want)
		}
	}
}

func TestDryRunDoesNotHideOtherOperationsFromTheAuditLog(t *testing.T) {
	w := newAccessFixture(t)
	rawGet(t, w.Client, "/v1/volumes/shop_data/export?dryRun=true")
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for e, err := range w.Client.Audit(ctx, api.AuditRequest{Tail: -1, Follow: true}) {
		check(t, err)
		if e.Operation == "export-volume" {
			return
		}
	}
	t.Error("the export was not recorded")
}

func TestViewersSeeNoMountOptionsOrDigests(t *testing.T) {
	w := newAccessFixture(t)
	check(t, w.deployAs(t, "admin", site("shop", func(d *holdfast.Deployment, _ *holdfast.Spec) {
		d.Volumes = map[string]holdfast.Volume{"v": {Name: "shop_v", DriverOpts: map[string]string{"type": "cifs", "device": "//nas/v", "o": "password=enigma"}}}
	})))
	for _, user := range []string{"viewer", "admin"} {
		c := w.clients[user]
		app, err := c.App(t.Context(), "shop")
		check(t, err)
		releases, err := c.Releases(t.Context(), "shop", "web")
		check(t, err)
		options, digest := app.Volumes["v"].DriverOpts["o"], releases[0].Digest
		if want := user == "admin"; strings.Contains(options, "enigma") != want || (digest != "") != want {
			t.Errorf("%s sees options %q and digest %q", user, options, digest)
		}
	}
}
