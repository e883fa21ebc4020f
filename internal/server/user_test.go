package server_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/server"
	"github.com/holdfast/holdfast/internal/server/servertest"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func certificateRequest(t *testing.T) []byte {
	t.Helper()
	key, err := cluster.NewKey()
	check(t, err)
	request, err := cluster.Request(key)
	check(t, err)
	return request
}

func callUsers(t *testing.T, c *api.Client) {
	t.Helper()
	ctx := t.Context()
	me, err := c.Caller(ctx)
	check(t, err)
	if !strings.HasPrefix(me.Who, "uid ") && me.Who != "socket" || me.Role != holdfast.RoleAdmin {
		t.Errorf("the caller is %+v", me)
	}
	r := api.UserRequest{Name: "ada", Role: holdfast.RoleDeployer, Apps: []string{"shop"}, Request: certificateRequest(t)}
	grant, err := c.AddUser(ctx, r)
	check(t, err)
	if grant.User.Name != "ada" || grant.User.Expires.IsZero() || grant.Certificate == "" || len(grant.Nodes) != 1 {
		t.Errorf("granted %+v", grant)
	}
	if _, err := c.AddUser(ctx, r); !errors.Is(err, holdfast.ErrConflict) {
		t.Errorf("a user twice: %v", err)
	}
	for _, bad := range []api.UserRequest{
		{Name: "a b", Role: holdfast.RoleViewer, Request: r.Request},
		{Name: "eve", Role: "root", Request: r.Request},
		{Name: "eve", Role: holdfast.RoleAdmin, Apps: []string{"shop"}, Request: r.Request},
		{Name: "eve", Role: holdfast.RoleViewer, Request: []byte("none")},
	} {
		if _, err := c.AddUser(ctx, bad); !errors.Is(err, holdfast.ErrInvalid) {
			t.Errorf("user %+v: %v", bad, err)
		}
	}
	users, err := c.Users(ctx)
	check(t, err)
	if len(users) != 1 || users[0].Name != "ada" || !slices.Equal(users[0].Apps, []string{"shop"}) {
		t.Errorf("users are %+v", users)
	}
	if _, err := c.RenewCertificate(ctx, r.Request); !errors.Is(err, holdfast.ErrInvalid) {
		t.Errorf("renewal for the socket: %v", err)
	}
	set, err := c.SetUser(ctx, "ada", api.UserChange{Role: holdfast.RoleViewer})
	check(t, err)
	if set.Role != holdfast.RoleViewer || !slices.Equal(set.Apps, []string{"shop"}) {
		t.Errorf("set to %+v", set)
	}
	set, err = c.SetUser(ctx, "ada", api.UserChange{Apps: &[]string{}})
	check(t, err)
	if set.Role != holdfast.RoleViewer || len(set.Apps) != 0 {
		t.Errorf("set to %+v", set)
	}
	if _, err := c.SetUser(ctx, "ada", api.UserChange{Role: holdfast.RoleAdmin, Apps: &[]string{"shop"}}); !errors.Is(err, holdfast.ErrInvalid) {
		t.Errorf("an admin of some apps: %v", err)
	}
	check(t, c.RemoveUser(ctx, "ada"))
	if _, err := c.SetUser(ctx, "ada", api.UserChange{Role: holdfast.RoleAdmin}); !errors.Is(err, holdfast.ErrNotFound) {
		t.Errorf("a removed user is set: %v", err)
	}
	if err := c.RemoveUser(ctx, "ada"); !errors.Is(err, holdfast.ErrNotFound) {
		t.Errorf("a user removed twice: %v", err)
	}
	var operations []string
	for e, err := range c.Audit(ctx, api.AuditRequest{Tail: -1}) {
		check(t, err)
		operations = append(operations, fmt.Sprintf("%s %s %s", e.Operation, e.Object, e.Outcome))
	}
	for _, want := range []string{"add-user ada done", "add-user ada failed", "set-user ada done", "remove-user ada done", "label-node n1 done", "deploy-app  done"} {
		if !slices.Contains(operations, want) {
			t.Errorf("the audit log lacks %q: %s", want, strings.Join(operations, ", "))
		}
	}
}

// accessFixture has two apps and a client for each kind of user. Scoped users see one of the apps.
type accessFixture struct {
	*servertest.Agent
	clients map[string]*api.Client
	shop    string // a replica
	blog    string
}

func newAccessFixture(t *testing.T) *accessFixture {
	t.Helper()
	a := servertest.Start(t)
	a.World.Run(t)
	a.Cluster.Listen(t)
	w := &accessFixture{Agent: a, clients: map[string]*api.Client{}}
	for _, app := range []string{"shop", "blog"} {
		spec := web("web:1", 1)
		spec.Routes[0].Host = app + ".test"
		spec.Process.Env = []string{"PASSWORD=enigma"}
		done, err := a.Client.Deploy(t.Context(), holdfast.Deployment{Name: app, Services: []holdfast.Spec{spec}}, false)
		check(t, err)
		for v, err := range a.Client.WatchApp(t.Context(), app, done.Revision) {
			check(t, err)
			if v.Services[0].Updated == 1 {
				id := v.Services[0].Replicas[0].ID
				if app == "shop" {
					w.shop = id
				} else {
					w.blog = id
				}
				break
			}
		}
	}
	a.Volumes.Add(api.VolumeInfo{Name: "shop_data", App: "shop"})
	a.Volumes.Add(api.VolumeInfo{Name: "blog_data", App: "blog"})
	for _, r := range []api.UserRequest{
		{Name: "admin", Role: holdfast.RoleAdmin},
		{Name: "deployer", Role: holdfast.RoleDeployer},
		{Name: "viewer", Role: holdfast.RoleViewer},
		{Name: "scoped", Role: holdfast.RoleDeployer, Apps: []string{"shop"}},
	} {
		_, w.clients[r.Name] = a.Cluster.User(t, a.Client, r)
	}
	return w
}

// TestPermissionsByRole tries each important operation as each kind of user. An empty expectation means success; otherwise
// it is part of the error.
func TestPermissionsByRole(t *testing.T) {
	w := newAccessFixture(t)
	ctx := t.Context()
	deploy := func(app string, change func(*holdfast.Deployment)) func(*api.Client) error {
		return func(c *api.Client) error {
			spec := web("web:1", 1)
			spec.Routes[0].Host = app + ".test"
			d := holdfast.Deployment{Name: app, Services: []holdfast.Spec{spec}}
			if change != nil {
				change(&d)
			}
			_, err := c.Deploy(ctx, d, true)
			return err
		}
	}
	exec := func(replica string) func(*api.Client) error {
		return func(c *api.Client) error {
			p, err := c.Exec(ctx, replica, api.ExecSpec{Args: []string{"true"}})
			if err != nil {
				return err
			}
			defer p.Close()
			_, err = p.Wait()
			return err
		}
	}
	const role, scope = "it needs the role", "it belongs to another app or does not exist"
	for _, tt := range []struct {
		what                            string
		do                              func(*api.Client) error
		viewer, scoped, deployer, admin string
	}{
		{what: "look at its app", do: func(c *api.Client) error { _, err := c.App(ctx, "shop"); return err }},
		{what: "look at another", do: func(c *api.Client) error { _, err := c.App(ctx, "blog"); return err }, scoped: scope},
		{what: "scale", do: func(c *api.Client) error { _, err := c.Scale(ctx, "shop", "web", 1); return err }, viewer: role},
		{what: "scale another", do: func(c *api.Client) error { _, err := c.Scale(ctx, "blog", "web", 1); return err }, viewer: role, scoped: scope},
		{what: "deploy", do: deploy("shop", nil), viewer: role},
		{what: "deploy another", do: deploy("blog", nil), viewer: role, scoped: scope},
		{what: "deploy a new one", do: deploy("news", nil), viewer: role, scoped: scope},
		{
			what: "deploy privileged", viewer: role, scoped: "with privileged", deployer: "with privileged",
			do: deploy("shop", func(d *holdfast.Deployment) { d.Services[0].Security.Privileged = true }),
		},
		{
			what: "deploy with a file of the host", viewer: role, scoped: "a bind mount of /etc", deployer: "a bind mount of /etc",
			do: deploy("shop", func(d *holdfast.Deployment) {
				d.Services[0].Mounts = []holdfast.Mount{{Type: "bind", Source: "/etc", Target: "/host"}}
			}),
		},
		{
			what: "deploy with a volume of another", viewer: role, scoped: "may not use volume data (blog_data)",
			do: deploy("shop", func(d *holdfast.Deployment) {
				d.Volumes = map[string]holdfast.Volume{"data": {Name: "blog_data", External: true}}
			}),
		},
		{
			what: "deploy on the host of another", viewer: role, scoped: `may not route host "blog.test"`,
			do: deploy("shop", func(d *holdfast.Deployment) {
				d.Services[0].Routes[0].Host, d.Services[0].Routes[0].PathPrefix = "blog.test", "/login"
			}),
		},
		{
			what: "deploy an image of another", viewer: role, scoped: "it belongs to another app",
			do: deploy("shop", func(d *holdfast.Deployment) { d.Services[0].Image = "holdfast.local/blog/web:1" }),
		},
		{what: "run a program", do: exec(w.shop), viewer: role},
		{what: "run a program in another", do: exec(w.blog), viewer: role, scoped: scope},
		{what: "run a program nowhere", do: exec("nowhere"), viewer: role, scoped: scope, deployer: "no replica", admin: "no replica"},
		{what: "signal another", do: func(c *api.Client) error { return c.Signal(ctx, w.blog, syscall.SIGHUP) }, viewer: role, scoped: scope},
		{what: "copy files out", do: func(c *api.Client) error {
			r, err := c.CopyFrom(ctx, w.shop, "/nothing")
			if err == nil {
				r.Close()
			}
			if errors.Is(err, holdfast.ErrNotFound) {
				return nil
			}
			return err
		}, viewer: role},
		{what: "copy files into another", do: func(c *api.Client) error {
			return c.CopyTo(ctx, w.blog, "/", bytes.NewReader(tarOf(t, "a", "b")))
		}, viewer: role, scoped: scope},
		{what: "import an image", do: func(c *api.Client) error {
			_, err := c.Import(ctx, "holdfast.local/shop/web:1", false, strings.NewReader("tar"))
			return err
		}, viewer: role},
		{what: "push it with the agent's credentials", do: func(c *api.Client) error {
			return c.Push(ctx, "holdfast.local/shop/web:1", api.RegistryAuth{}, func(api.PullProgress) {})
		}, viewer: role, scoped: "may not push with the agent's credentials"},
		{what: "import an image that all run", do: func(c *api.Client) error {
			_, err := c.Import(ctx, "nginx:1.27", false, strings.NewReader(strings.Repeat("tar", 1<<18)))
			return err
		}, viewer: role, scoped: "may not name an image"},
		{what: "take a volume away", do: func(c *api.Client) error {
			_, err := c.Snapshot(ctx, "blog_data", "")
			return err
		}, viewer: role, scoped: scope},
		{what: "make a volume", do: func(c *api.Client) error {
			_, err := c.CreateVolume(ctx, holdfast.Volume{Name: "shop_new"})
			return err
		}, viewer: role},
		{what: "make a volume of the machine's files", do: func(c *api.Client) error {
			_, err := c.CreateVolume(ctx, holdfast.Volume{Name: "shop_etc", DriverOpts: map[string]string{"type": "none", "o": "bind", "device": "/etc"}})
			return err
		}, viewer: role, scoped: "driver options", deployer: "driver options"},
		{what: "prune", do: func(c *api.Client) error { _, err := c.PruneImages(ctx, true); return err }, viewer: role, scoped: role, deployer: role},
		{
			what: "let machines in", viewer: role, scoped: role, deployer: role, admin: "does not listen for other nodes",
			do: func(c *api.Client) error { _, err := c.MakeToken(ctx, api.TokenRequest{}); return err },
		},
		{what: "drain", do: func(c *api.Client) error { _, err := c.ChangeNode(ctx, "n1", "undrain"); return err }, viewer: role, scoped: role, deployer: role},
		{what: "list users", do: func(c *api.Client) error { _, err := c.Users(ctx); return err }, viewer: role, scoped: role, deployer: role},
		{what: "make himself admin", do: func(c *api.Client) error {
			_, err := c.AddUser(ctx, api.UserRequest{Name: "eve", Role: holdfast.RoleAdmin, Replace: true, Request: certificateRequest(t)})
			return err
		}, viewer: role, scoped: role, deployer: role},
	} {
		for name, want := range map[string]string{"viewer": tt.viewer, "scoped": tt.scoped, "deployer": tt.deployer, "admin": tt.admin} {
			err := tt.do(w.clients[name])
			switch {
			case want == "" && err != nil:
				t.Errorf("%s: %s: %v", tt.what, name, err)
			case want != "" && (err == nil || !strings.Contains(err.Error(), want)):
				t.Errorf("%s: %s: %v, want %q", tt.what, name, err, want)
			case want == role || want == scope:
				if !errors.Is(err, holdfast.ErrForbidden) || !strings.Contains(err.Error(), "user "+name) {
					t.Errorf("%s: %s: %v is no refusal that names him", tt.what, name, err)
				}
			}
		}
	}
}

// No listing shows a scoped user the name of another app.
func TestScopedUserSeesOnlyItsApps(t *testing.T) {
	w := newAccessFixture(t)
	c, ctx := w.clients["scoped"], t.Context()
	w.Images.Pull(ctx, "holdfast.local/blog/web:1", api.PullOptions{}, func(api.PullProgress) {})
	_, err := all(c.Logs(ctx, "shop", api.LogsRequest{Replicas: []string{w.blog}, Tail: -1}))
	if !errors.Is(err, holdfast.ErrNotFound) || strings.Count(err.Error(), "blog") > 1 {
		t.Errorf("logs of another app's replica by way of his own: %v", err)
	}
	_, err = all(c.Logs(ctx, "shop", api.LogsRequest{Replicas: []string{"nowhere"}, Tail: -1}))
	if !errors.Is(err, holdfast.ErrNotFound) || strings.Contains(err.Error(), "blog") {
		t.Errorf("logs of a replica that is not there: %v", err)
	}
	lists := map[string]func() (any, error){
		"apps":      func() (any, error) { return c.Apps(ctx) },
		"replicas":  func() (any, error) { return c.Replicas(ctx, "", "", true) },
		"routes":    func() (any, error) { return c.Routes(ctx) },
		"volumes":   func() (any, error) { return c.Volumes(ctx) },
		"snapshots": func() (any, error) { return c.Snapshots(ctx, "") },
		"images":    func() (any, error) { return c.Images(ctx) },
		"advice":    func() (any, error) { return c.Advice(ctx, "", "") },
		"scaling":   func() (any, error) { return c.Scaling(ctx, "", "") },
		"impact":    func() (any, error) { return c.NodeImpact(ctx, "n1") },
		"sessions":  func() (any, error) { return c.Sessions(ctx) },
		"events": func() (any, error) {
			return all(c.Events(ctx, api.EventsRequest{Tail: -1}))
		},
		"audit": func() (any, error) { return all(c.Audit(ctx, api.AuditRequest{Tail: -1})) },
		"stats": func() (any, error) { return all(c.Stats(ctx, "", "", 1e6, 1)) },
	}
	for name, list := range lists {
		v, err := list()
		check(t, err)
		text, err := json.Marshal(v)
		check(t, err)
		if strings.Contains(string(text), "blog") {
			t.Errorf("%s show another app: %s", name, text)
		}
		if slices.Contains([]string{"apps", "replicas", "routes", "volumes", "events", "stats", "impact"}, name) && !strings.Contains(string(text), "shop") {
			t.Errorf("%s do not show his own: %s", name, text)
		}
	}
}

func all[T any](seq func(func(T, error) bool)) ([]T, error) {
	var out []T
	for v, err := range seq {
		if err != nil {
			return out, err
		}
		out = append(out, v)
	}
	return out, nil
}

// Only users who may deploy see the values of variables.
func TestViewersSeeNoSecrets(t *testing.T) {
	w := newAccessFixture(t)
	for name, want := range map[string]bool{"viewer": false, "scoped": true, "admin": true} {
		releases, err := w.clients[name].Releases(t.Context(), "shop", "web")
		check(t, err)
		text, err := json.Marshal(releases)
		check(t, err)
		if strings.Contains(string(text), "enigma") != want || !strings.Contains(string(text), "PASSWORD") {
			t.Errorf("%s sees %s", name, text)
		}
	}
}

// Removing a user takes effect immediately, on open connections too, and even if the name is reused.
func TestARemovedUserIsRefused(t *testing.T) {
	w := newAccessFixture(t)
	ctx := t.Context()
	c := w.clients["viewer"]
	following := make(chan error, 1)
	first := make(chan struct{})
	go func() {
		var err error
		started := false
		for _, err = range c.Events(ctx, api.EventsRequest{Tail: 1, Follow: true}) {
			if !started {
				started = true
				close(first)
			}
		}
		following <- err
	}()
	<-first
	expectHijackedClosed(t, w)
	check(t, w.Client.RemoveUser(ctx, "viewer"))
	if err := <-following; err == nil {
		t.Error("what he follows ends well")
	}
	refused := func(when string) {
		t.Helper()
		_, err := c.Apps(ctx)
		if !errors.Is(err, holdfast.ErrForbidden) || !strings.HasPrefix(err.Error(), "the cluster refuses the certificate of user viewer") {
			t.Errorf("%s: %v", when, err)
		}
	}
	refused("after his removal")
	_, again := w.Cluster.User(t, w.Client, api.UserRequest{Name: "viewer", Role: holdfast.RoleAdmin})
	if _, err := again.Users(ctx); err != nil {
		t.Errorf("the new one: %v", err)
	}
	refused("when there is another of his name")
}

// expectHijackedClosed removes a user who has an open exec, attach and port forward. None of them would close by
// itself.
func expectHijackedClosed(t *testing.T, w *accessFixture) {
	t.Helper()
	ctx := t.Context()
	_, c := w.Cluster.User(t, w.Client, api.UserRequest{Name: "eve", Role: holdfast.RoleDeployer})
	l, err := net.Listen("tcp", "127.0.0.1:0")
	check(t, err)
	defer l.Close()
	forwarded, err := c.Forward(ctx, w.shop, uint16(l.Addr().(*net.TCPAddr).Port))
	check(t, err)
	defer forwarded.Close()
	exec, err := c.Exec(ctx, w.shop, api.ExecSpec{Args: []string{"sleep", "120"}})
	check(t, err)
	defer exec.Close()
	attached, err := c.Attach(ctx, w.shop, false)
	check(t, err)
	defer attached.Close()
	check(t, w.Client.RemoveUser(ctx, "eve"))
	for what, wait := range map[string]func() (int, error){
		"exec": exec.Wait, "attach": attached.Wait, "port-forward": func() (int, error) { return forwarded.Read(make([]byte, 1)) },
	} {
		ended := make(chan error, 1)
		go func() { _, err := wait(); ended <- err }()
		select {
		case err := <-ended:
			if err == nil {
				t.Errorf("%s ended without an error", what)
			}
		case <-time.After(30 * time.Second):
			t.Errorf("%s goes on after its user was removed", what)
		}
	}
}

func TestRenewal(t *testing.T) {
	w := newAccessFixture(t)
	ctx := t.Context()
	pass, c := w.Cluster.User(t, w.Client, api.UserRequest{Name: "ada", Role: holdfast.RoleViewer, Lifetime: 3600})
	request, err := pass.Request()
	check(t, err)
	grant, err := c.RenewCertificate(ctx, request)
	check(t, err)
	renewed, err := pass.Renewed([]byte(grant.Certificate), grant.Nodes)
	check(t, err)
	if renewed.Expires().Before(pass.Expires()) || renewed.Certificate == pass.Certificate {
		t.Errorf("good until %s, was until %s", renewed.Expires(), pass.Expires())
	}
	next := servertest.DialContext(renewed)
	t.Cleanup(next.Close)
	if _, err := next.Apps(ctx); err != nil {
		t.Errorf("with the renewed one: %v", err)
	}
	if _, err := c.RenewCertificate(ctx, certificateRequest(t)); !errors.Is(err, holdfast.ErrForbidden) {
		t.Errorf("renewal for another key: %v", err)
	}
	pass, c = w.Cluster.User(t, w.Client, api.UserRequest{Name: "guest", Role: holdfast.RoleViewer, Once: true})
	request, err = pass.Request()
	check(t, err)
	if _, err := c.RenewCertificate(ctx, request); !errors.Is(err, holdfast.ErrForbidden) {
		t.Errorf("renewal of one that is good once: %v", err)
	}
}

// The audit log records the caller, operation, source and outcome, but no request data.
func TestAudit(t *testing.T) {
	w := newAccessFixture(t)
	ctx := t.Context()
	scoped := w.clients["scoped"]
	p, err := scoped.Exec(ctx, w.shop, api.ExecSpec{Args: []string{"echo", "enigma3"}})
	check(t, err)
	io.Copy(io.Discard, p.Stdout())
	p.Close()
	_, err = scoped.Scale(ctx, "shop", "web", 2)
	check(t, err)
	spec := web("web:2", 2)
	spec.Routes[0].Host = "shop.test"
	spec.Process.Env = []string{"PASSWORD=enigma2"}
	_, err = scoped.Deploy(ctx, holdfast.Deployment{Name: "shop", Services: []holdfast.Spec{spec}}, true)
	check(t, err)
	_, err = scoped.Deploy(ctx, holdfast.Deployment{Name: "shop", Services: []holdfast.Spec{spec}}, false)
	check(t, err)
	for range 3 {
		if _, err := scoped.Scale(ctx, "blog", "web", 9); err == nil {
			t.Error("scaled another app")
		}
	}
	if _, err := scoped.Scale(ctx, "shop", "absent", 9); err == nil {
		t.Error("scaled what is not there")
	}
	entries, err := all(w.Client.Audit(ctx, api.AuditRequest{Tail: -1}))
	check(t, err)
	var got []string
	for _, e := range entries {
		if e.Who == "user scoped" {
			got = append(got, strings.TrimSpace(fmt.Sprintf("%s %s %s/%s %s: %s", e.From, e.Operation, e.App, e.Service, e.Outcome, e.Detail)))
		}
	}
	pulled, err := w.Images.Get(ctx, "web:2")
	check(t, err)
	want := []string{
		"127.0.0.1 exec shop/web begun:",
		"127.0.0.1 scale-service shop/web done: scale service web from 1 to 2",
		"127.0.0.1 deploy-app shop/ done: deploy app shop; create release 2 of service web (image " + pulled.Pinned() + ")",
		"127.0.0.1 scale-service blog/web refused: forbidden",
		"127.0.0.1 scale-service shop/absent failed: not-found",
	}
	if !slices.Equal(got, want) {
		t.Errorf("audited\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
	text, err := json.Marshal(entries)
	check(t, err)
	if strings.Contains(string(text), "enigma") {
		t.Errorf("the audit log holds what was sent: %s", text)
	}
	of, err := all(w.Client.Audit(ctx, api.AuditRequest{App: "blog", Tail: 1}))
	if err != nil || len(of) != 1 || of[0].Outcome != holdfast.OutcomeRefused {
		t.Errorf("the last of blog: %+v, %v", of, err)
	}
	if of, err = all(w.Client.Audit(ctx, api.AuditRequest{Since: servertest.Epoch.Add(1), Tail: -1})); err != nil || len(of) != 0 {
		t.Errorf("later than all: %+v, %v", of, err)
	}
}

// TestAuditFollows checks that following yields new entries.
func TestAuditFollows(t *testing.T) {
	w := newAccessFixture(t)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	for e, err := range w.Client.Audit(ctx, api.AuditRequest{App: "shop", Tail: 1, Follow: true}) {
		check(t, err)
		if e.Operation == "restart-service" {
			return
		}
		_, err := w.clients["deployer"].Restart(ctx, "shop", "web", nil)
		check(t, err)
	}
	t.Error("it ended before the restart")
}

// Every documented operation has a rule, and every rule has an operation.
func TestEveryOperationHasARule(t *testing.T) {
	d := readDocument(t, servertest.Start(t).Client)
	rules := server.Rules()
	for path, methods := range d.Paths {
		for method, raw := range methods {
			var op operationDoc
			check(t, json.Unmarshal(raw, &op))
			role, ok := rules[op.OperationID]
			if role == "any" && (op.OperationID == "get-caller" || op.OperationID == "renew-certificate") {
				role = holdfast.RoleViewer
			}
			if !ok || !holdfast.RoleAdmin.Covers(role) {
				t.Errorf("%s %s (%s) has no rule in the table of access.go", strings.ToUpper(method), path, op.OperationID)
			}
			reads := method == "get" || op.OperationID == "follow-rollout" // its query is too long for a URL
			if role == holdfast.RoleViewer && !reads && op.OperationID != "renew-certificate" {
				t.Errorf("%s %s (%s) changes something, and viewers may do it", strings.ToUpper(method), path, op.OperationID)
			}
			delete(rules, op.OperationID)
		}
	}
	for id := range rules {
		t.Errorf("the table of access.go has a rule for %s, which is no operation", id)
	}
}
