package server_test

import (
	"archive/tar"
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/server"
	"github.com/holdfast/holdfast/internal/server/servertest"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// recorder records which routes were requested.
type recorder struct {
	mu   sync.Mutex
	seen map[string]bool
	next http.Handler
}

func (r *recorder) ServeHTTP(w http.ResponseWriter, req *http.Request) {
	defer func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.seen[req.Pattern] = true
	}()
	r.next.ServeHTTP(w, req)
}

// serveRecorded serves the agent's API on a second socket that records the requested routes.
func serveRecorded(t *testing.T, a *servertest.Agent) (*api.Client, *recorder) {
	t.Helper()
	cfg := a.Config()
	cfg.Recovery = echoRecovery{}
	srv, err := server.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	l, err := server.Listen(filepath.Join(t.TempDir(), "api.sock"))
	if err != nil {
		t.Fatal(err)
	}
	rec := &recorder{seen: map[string]bool{}, next: srv.Handler()}
	hs := &http.Server{Handler: rec}
	go hs.Serve(l)
	t.Cleanup(func() { hs.Close() })
	c := api.Dial(l.Addr().String())
	t.Cleanup(c.Close)
	return c, rec
}

func web(image string, replicas int) holdfast.Spec {
	return holdfast.Spec{
		Name: "web", Kind: holdfast.Stateless, KindReason: "keeps nothing", Mode: holdfast.Replicated, Replicas: replicas,
		Image: image, Routes: []holdfast.Route{{Host: "shop.test", PathPrefix: "/", Port: 80}},
	}
}

// TestEveryRoute calls the whole API through the client. It checks that the documented routes, the served routes and
// the client's routes are the same.
func TestEveryRoute(t *testing.T) {
	a := servertest.Start(t)
	c, rec := serveRecorded(t, a)
	a.World.Run(t)
	ctx := t.Context()

	info, err := c.Info(ctx)
	check(t, err)
	if info.PID != 42 || info.Node != "n1" || !info.Started.Equal(servertest.Epoch) {
		t.Errorf("info is %+v", info)
	}
	deployShop(t, c)
	callApps(t, a, c)
	callJob(t, c)
	callReplicas(t, a, c)
	callProcesses(t, c)
	callSystem(t, a, c)
	callCluster(t, c)
	callRecovery(t, c)
	callSessions(t, c)
	callUsers(t, c)
	callAlerts(t, c)
	callIngress(t, c)
	callSecrets(t, c)
	callImages(t, a, c)
	callVolumes(t, a, c)
	callDatabases(t, c)
	callFleets(t, a, c)
	callStops(t, c)
	if _, err := c.Down(ctx, "shop", nil, false); err != nil {
		t.Fatal(err)
	}
	for range c.WatchApp(ctx, "shop", 0) {
	}
	if _, err := c.App(ctx, "shop"); !errors.Is(err, holdfast.ErrNotFound) {
		t.Errorf("after down the app is %v", err)
	}
	rawGets(t, c)

	for _, op := range operations(t, c) {
		if !rec.seen[op] {
			t.Errorf("%s is documented, and no call of the client reached it", op)
		}
		delete(rec.seen, op)
	}
	for op := range rec.seen {
		t.Errorf("%s is served, and not documented", op)
	}
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func deployShop(t *testing.T, c *api.Client) {
	t.Helper()
	ctx := t.Context()
	d := holdfast.Deployment{Name: "shop", Services: []holdfast.Spec{web("web:1", 2)}}
	dry, err := c.Deploy(ctx, d, true)
	check(t, err)
	if dry.Revision != 0 {
		t.Errorf("dry run made revision %d", dry.Revision)
	}
	wantChanges(t, dry, "deploy app shop: new app", "create release 1 of service web (image web:1): new service",
		"create replica shop-web-1-* of release 1 on node n1: first replica of release 1", "create replica shop-web-2-* of release 1 on node n1: slot 2 is empty")
	if apps, err := c.Apps(ctx); err != nil || len(apps) != 0 {
		t.Errorf("after a dry run there are %v, %v", apps, err)
	}
	done, err := c.Deploy(ctx, d, false)
	check(t, err)
	for v, err := range c.WatchApp(ctx, "shop", done.Revision) {
		check(t, err)
		if v.Revision < done.Revision {
			t.Errorf("watch showed revision %d, before %d of the deploy", v.Revision, done.Revision)
		}
		if len(v.Services) == 1 && v.Services[0].Updated == 2 {
			break
		}
	}
	for _, before := range [][]api.ServiceBaseline{nil, make([]api.ServiceBaseline, 5000)} { // in the URL, and in the body
		for status, err := range c.WatchRollout(ctx, "shop", api.RolloutRequest{After: done.Revision, Before: before, Started: true}) {
			check(t, err)
			if !status.Done || len(status.Failures) > 0 || status.App.Services[0].Verdict.State != api.VerdictReached {
				t.Errorf("rollout status is %+v", status)
			}
			break
		}
	}
}

// wantChanges compares changes with lines of the form "what: why". A * stands for the random part of a replica ID.
func wantChanges(t *testing.T, got api.Changes, want ...string) {
	t.Helper()
	var lines []string
	for _, c := range got.Changes {
		line := regexp.MustCompile(`(shop-web-\d-)[a-z0-9]{6}`).ReplaceAllString(c.What, "$1*")
		if c.Reason != "" {
			line += ": " + c.Reason
		}
		lines = append(lines, line)
	}
	if !slices.Equal(lines, want) {
		t.Errorf("changes are\n%s\nwant\n%s", strings.Join(lines, "\n"), strings.Join(want, "\n"))
	}
}

func callApps(t *testing.T, a *servertest.Agent, c *api.Client) {
	t.Helper()
	ctx := t.Context()
	v, err := c.App(ctx, "shop")
	check(t, err)
	s := v.Services[0]
	if s.Desired != 2 || s.Ready != 2 || !strings.HasPrefix(s.Image, "web:1@sha256:") || len(s.Replicas) != 2 || s.Replicas[0].Slot != 1 {
		t.Errorf("service is %+v", s)
	}
	one, err := c.Service(ctx, "shop", "web")
	check(t, err)
	if one.Name != "web" {
		t.Errorf("service is %+v", one)
	}
	changes, err := c.Scale(ctx, "shop", "web", 3)
	check(t, err)
	wantChanges(t, changes, "scale service web from 2 to 3: requested")
	a.World.Hold("web") // a rollout that is done cannot be paused
	for _, v := range []struct {
		call serviceCall
		want string
	}{
		{within(c.Restart), "create release 2 of service web, equal to 1: restart requested"},
		{c.Pause, "pause the rollout of release 2 of service web: requested"},
		{c.Resume, "resume the rollout of release 2 of service web: requested"},
	} {
		changes, err := v.call(ctx, "shop", "web")
		check(t, err)
		if changes.Revision == 0 {
			t.Errorf("changes without a revision: %+v", changes)
		}
		wantChanges(t, changes, v.want)
	}
	if _, err = c.Disconnect(ctx, "shop", "web"); err != nil && !errors.Is(err, holdfast.ErrConflict) { // the old replicas may have stopped
		t.Errorf("disconnect: %v", err)
	}
	changes, err = c.Rollback(ctx, "shop", "web", 1, false)
	check(t, err)
	wantChanges(t, changes, "roll service web back from release 2 to 1: requested")
	releases, err := c.Releases(ctx, "shop", "web")
	check(t, err)
	if len(releases) != 2 || releases[0].Number != 2 || releases[0].Note != "restart of release 1" {
		t.Errorf("releases are %+v", releases)
	}
	for v, err := range c.WatchApp(ctx, "shop", 0) {
		check(t, err)
		if v.Services[0].Updated == 3 {
			break
		}
	}
}

// serviceCall is an action on one service.
type serviceCall func(ctx context.Context, app, service string) (api.Changes, error)

// within adapts an action that stops replicas, with a grace period of five seconds.
func within(call func(context.Context, string, string, *holdfast.Duration) (api.Changes, error)) serviceCall {
	return func(ctx context.Context, app, service string) (api.Changes, error) {
		grace := holdfast.Duration(5 * time.Second)
		return call(ctx, app, service, &grace)
	}
}

func callStops(t *testing.T, c *api.Client) {
	t.Helper()
	for _, v := range []struct {
		call serviceCall
		want string
	}{
		{within(c.StopService), "stop service web: requested"},
		{c.StartService, "start service web: requested"},
		{within(c.RemoveService), "remove service web: requested"},
	} {
		changes, err := v.call(t.Context(), "shop", "web")
		check(t, err)
		wantChanges(t, changes, v.want)
	}
}

func callCluster(t *testing.T, c *api.Client) {
	t.Helper()
	ctx := t.Context()
	v, err := c.Cluster(ctx)
	check(t, err)
	if len(v.Nodes) != 1 || v.Nodes[0].ID != "n1" || v.Nodes[0].Replicas == 0 {
		t.Errorf("the cluster is %+v", v)
	}
	if _, err := c.MakeToken(ctx, api.TokenRequest{}); !errors.Is(err, holdfast.ErrUnsupported) {
		t.Errorf("a token of an agent that listens for nobody: %v", err)
	}
	if _, err := c.Promote(ctx, "shop", "web"); !errors.Is(err, holdfast.ErrConflict) {
		t.Errorf("promote of a service without a canary: %v", err)
	}
	for _, verb := range []struct {
		name string
		want func(holdfast.NodeStatus) bool
	}{
		{"drain", func(st holdfast.NodeStatus) bool { return st.Drained }},
		{"undrain", func(st holdfast.NodeStatus) bool { return !st.Drained }},
		{"promote", func(st holdfast.NodeStatus) bool { return st.Role == holdfast.RoleMember && st.Pinned }},
	} {
		if n, err := c.ChangeNode(ctx, "n1", verb.name); err != nil || !verb.want(n.Status) {
			t.Errorf("%s: %+v, %v", verb.name, n.Status, err)
		}
	}
	if _, err := c.ChangeNode(ctx, "n1", "demote"); !errors.Is(err, holdfast.ErrConflict) {
		t.Errorf("demotion of the only node: %v", err)
	}
	if _, err := c.RotateCA(ctx); !errors.Is(err, holdfast.ErrUnsupported) {
		t.Errorf("rotation without a CA: %v", err)
	}
	if r, err := c.Rotation(ctx); err != nil || r.Phase != "" {
		t.Errorf("the rotation is %+v, %v", r, err)
	}
	if err := c.KillNode(ctx, "one", time.Minute); !errors.Is(err, holdfast.ErrConflict) {
		t.Errorf("killing the node that answers: %v", err)
	}
	program, wrong := "1.3.0 program", strings.Repeat("5", 64)
	if b, err := c.Build(ctx, "one"); err != nil || b.Version != "1.2.3" || !b.Ready {
		t.Errorf("the node runs %+v, %v", b, err)
	}
	if _, err := c.Upgrade(ctx, "one", wrong, strings.NewReader(program)); !errors.Is(err, holdfast.ErrInvalid) {
		t.Errorf("an upgrade to a damaged program: %v", err)
	}
	right := fmt.Sprintf("%x", sha256.Sum256([]byte(program)))
	if b, err := c.Upgrade(ctx, "one", right, strings.NewReader(program)); err != nil || b.Version != "1.3.0" {
		t.Errorf("upgraded to %+v, %v", b, err)
	}
	if _, err := c.Build(ctx, "nobody"); !errors.Is(err, holdfast.ErrNotFound) {
		t.Errorf("what no node runs: %v", err)
	}
	n, err := c.LabelNode(ctx, "n1", map[string]string{"disk": "ssd"})
	if err != nil || n.Status.Labels["disk"] != "ssd" {
		t.Errorf("label: %+v, %v", n.Status, err)
	}
	if n, err = c.Node(ctx, "n1"); err != nil || n.Status.Labels["disk"] != "ssd" {
		t.Errorf("the node is %+v, %v", n, err)
	}
	if _, err := c.Node(ctx, "n2"); !errors.Is(err, holdfast.ErrNotFound) {
		t.Errorf("a node that is not there: %v", err)
	}
	if _, err := c.RemoveNode(ctx, "n1", true); !errors.Is(err, holdfast.ErrConflict) {
		t.Errorf("removal of the node that answers: %v", err)
	}
}

func callJob(t *testing.T, c *api.Client) {
	t.Helper()
	ctx := t.Context()
	spec := holdfast.Spec{Name: "report", Mode: holdfast.Job, Image: "report:1"}
	_, err := c.Deploy(ctx, holdfast.Deployment{Name: "tools", Services: []holdfast.Spec{spec}}, false)
	check(t, err)
	changes, err := c.RunJob(ctx, "tools", "report")
	check(t, err)
	wantChanges(t, changes, "run job report: requested")
	if _, err := c.RunJob(ctx, "shop", "web"); !errors.Is(err, holdfast.ErrInvalid) {
		t.Errorf("a service run as a job: %v", err)
	}
}

func callReplicas(t *testing.T, a *servertest.Agent, c *api.Client) {
	t.Helper()
	ctx := t.Context()
	all, err := c.Replicas(ctx, "shop", "web", true)
	check(t, err)
	if len(all) != 3 {
		t.Fatalf("replicas are %+v", all)
	}
	r, err := c.Replica(ctx, all[0].ID)
	check(t, err)
	if _, err := c.DiskUsage(ctx, r.ID); !errors.Is(err, holdfast.ErrUnsupported) {
		t.Errorf("disk use without a runtime: %v", err)
	}
	check(t, c.Signal(ctx, r.ID, syscall.SIGHUP))
	if got := a.Processes.Signals(); !slices.Contains(got, r.ID+" hangup") {
		t.Errorf("signals are %v", got)
	}
	check(t, c.CopyTo(ctx, r.ID, "/in", bytes.NewReader(tarOf(t, "hello.txt", "hello"))))
	if got, err := os.ReadFile(filepath.Join(a.Files.Root, "in/hello.txt")); err != nil || string(got) != "hello" {
		t.Errorf("copied in: %q, %v", got, err)
	}
	out, err := c.CopyFrom(ctx, r.ID, "/in")
	check(t, err)
	defer out.Close()
	var names []string
	for tr := tar.NewReader(out); ; {
		h, err := tr.Next()
		if err == io.EOF {
			break
		}
		check(t, err)
		names = append(names, h.Name)
	}
	if !slices.Equal(names, []string{"in", "in/hello.txt"}) {
		t.Errorf("copied out: %v", names)
	}
	a.Logs.Write(r.ID, servertest.Epoch, "stdout", "line")
	for line, err := range c.Logs(ctx, "shop", api.LogsRequest{Tail: -1}) {
		check(t, err)
		if line.Text != "line" || line.Service != "web" || line.Slot != r.Slot || line.Stream != "stdout" {
			t.Errorf("line is %+v", line)
		}
	}
}

func tarOf(t *testing.T, name, content string) []byte {
	t.Helper()
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	check(t, w.WriteHeader(&tar.Header{Name: name, Mode: 0o644, Size: int64(len(content))}))
	_, err := io.WriteString(w, content)
	check(t, err)
	check(t, w.Close())
	return b.Bytes()
}

func callProcesses(t *testing.T, c *api.Client) {
	t.Helper()
	id := firstReplica(t, c)
	p, err := c.Exec(t.Context(), id, api.ExecSpec{Args: []string{"sh", "-c", "echo out; echo err >&2; exit 3"}})
	check(t, err)
	out, errs, code := drain(t, p)
	if out != "out\n" || errs != "err\n" || code != 3 {
		t.Errorf("exec gave %q, %q, %d", out, errs, code)
	}
	left := filepath.Join(t.TempDir(), "left")
	check(t, syscall.Mkfifo(left, 0o600))
	check(t, c.ExecDetached(t.Context(), id, api.ExecSpec{Args: []string{"sh", "-c", "echo $0; echo done > $0", left}}))
	if text, err := os.ReadFile(left); err != nil || string(text) != "done\n" { // which waits for it
		t.Errorf("what was left running wrote %q, %v", text, err)
	}
	p, err = c.Attach(t.Context(), id, false)
	check(t, err)
	_, err = io.WriteString(p.Stdin(), "echoed\n")
	check(t, err)
	check(t, p.Stdin().Close())
	if out, _, code := drain(t, p); out != "echoed\n" || code != 0 {
		t.Errorf("attach gave %q, %d", out, code)
	}
	callForward(t, c, id)
}

func firstReplica(t *testing.T, c *api.Client) string {
	t.Helper()
	all, err := c.Replicas(t.Context(), "", "", false)
	check(t, err)
	return all[0].ID
}

// drain reads a process's output and exit code.
func drain(t *testing.T, p api.Exec) (out, errs string, code int) {
	t.Helper()
	defer p.Close()
	var wg sync.WaitGroup
	var o, e []byte
	wg.Go(func() { o, _ = io.ReadAll(p.Stdout()) })
	if r := p.Stderr(); r != nil {
		wg.Go(func() { e, _ = io.ReadAll(r) })
	}
	wg.Wait()
	code, err := p.Wait()
	check(t, err)
	return string(o), string(e), code
}

// Without a command, a detached exec would run the replica's own command with no client attached.
func TestExecDetachedOfAHeldReplica(t *testing.T) {
	a := servertest.Start(t)
	a.Put(t, &holdfast.Release{App: "shop", Service: "run", Number: 1, Spec: holdfast.Spec{Name: "run", OneOff: &holdfast.OneOff{Hold: true}}},
		&holdfast.Replica{ID: "shop-run-1-x", App: "shop", Service: "run", Release: 1, Slot: 1, Desired: holdfast.Run})
	if err := a.Client.ExecDetached(t.Context(), "shop-run-1-x", api.ExecSpec{}); !errors.Is(err, holdfast.ErrInvalid) {
		t.Errorf("without a command: %v", err)
	}
}

func callForward(t *testing.T, c *api.Client, id string) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	check(t, err)
	defer l.Close()
	go func() {
		conn, err := l.Accept()
		if err != nil {
			return
		}
		defer conn.Close()
		text, _ := io.ReadAll(conn) // until the caller's half-close
		_, _ = conn.Write(bytes.ToUpper(text))
	}()
	conn, err := c.Forward(t.Context(), id, uint16(l.Addr().(*net.TCPAddr).Port))
	check(t, err)
	defer conn.Close()
	_, err = io.WriteString(conn, "both ways")
	check(t, err)
	check(t, conn.(interface{ CloseWrite() error }).CloseWrite())
	if got, err := io.ReadAll(conn); err != nil || string(got) != "BOTH WAYS" {
		t.Errorf("forwarded: %q, %v", got, err)
	}
}

func callSystem(t *testing.T, a *servertest.Agent, c *api.Client) {
	t.Helper()
	ctx := t.Context()
	nodes, err := c.Nodes(ctx)
	check(t, err)
	if len(nodes) != 1 || nodes[0].Name != "one" {
		t.Errorf("nodes are %+v", nodes)
	}
	count := 0
	for e, err := range c.Events(ctx, api.EventsRequest{App: "shop", Tail: 1}) {
		check(t, err)
		count++
		if e.Type != holdfast.RolloutStarted {
			t.Errorf("event is %+v", e)
		}
	}
	if count != 1 {
		t.Errorf("%d events", count)
	}
	for u, err := range c.Stats(ctx, "shop", "", time.Millisecond, 2) {
		check(t, err)
		if len(u.Replicas) != 3 || u.Replicas[0].Stats.Memory != 12<<20 {
			t.Errorf("usage is %+v", u)
		}
	}
	reports, err := c.Safety(ctx, "shop")
	check(t, err)
	if len(reports) == 0 || len(reports[0].Outcomes) != 7 {
		t.Errorf("safety is %+v", reports)
	}
	callOverview(t, c)
	where, err := c.Placement(ctx, "shop", "web")
	check(t, err)
	if len(where.Slots) == 0 || len(where.Slots[0].Nodes) != 1 {
		t.Errorf("the placement is %+v", where)
	}
	_, err = c.Placement(ctx, "shop", "wbe")
	if !errors.Is(err, holdfast.ErrNotFound) {
		t.Errorf("placement of a service that is not there: %v", err)
	}
	advice, err := c.Advice(ctx, "shop", "web")
	check(t, err)
	if len(advice) != 1 || advice[0].Service != "web" || advice[0].CPU.Max != 0.5 {
		t.Errorf("advice is %+v", advice)
	}
	scaling, err := c.Scaling(ctx, "shop", "web")
	check(t, err)
	if len(scaling) != 1 || scaling[0].Reason != "in_flight of 12 over 20s, 15 per replica" {
		t.Errorf("scaling is %+v", scaling)
	}
	rounds := uint64(0)
	for s, err := range c.RouteStats(ctx, "shop", "web", time.Millisecond, 2) {
		check(t, err)
		if rounds++; len(s.Routes) != 2 || s.Routes[0].Node != "n1" || s.Routes[0].Classes[5] != rounds || s.Routes[1].Node != "n2" {
			t.Errorf("round %d of the routes' statistics is %+v", rounds, s)
		}
	}
	for s, err := range c.RouteStats(ctx, "other", "", time.Millisecond, 1) {
		if check(t, err); len(s.Routes) != 0 {
			t.Errorf("of another app: %+v", s)
		}
	}
	routes, err := c.Routes(ctx)
	check(t, err)
	if len(routes) != 1 || routes[0].Route.Host != "shop.test" || routes[0].Ready != 3 {
		t.Errorf("routes are %+v", routes)
	}
	m, err := c.MatchRoute(ctx, api.RouteRequest{Host: "shop.test", Path: "/x"})
	check(t, err)
	if m.Service != "shop/web" || m.Forwarded != "/x" {
		t.Errorf("match is %+v", m)
	}
}

// callDatabases checks that the database operations refuse an ordinary service. Package plan tests their decisions.
func callDatabases(t *testing.T, c *api.Client) {
	ctx := t.Context()
	_, switchover := c.Switchover(ctx, "shop", "web", "")
	_, promote := c.ForcePromotion(ctx, "shop", "web", "n1", true)
	_, rebuild := c.RebuildStandby(ctx, "shop", "web", "n1", false)
	for _, err := range []error{switchover, promote, rebuild} {
		if !errors.Is(err, holdfast.ErrInvalid) || !strings.Contains(err.Error(), "not a replicated database") {
			t.Errorf("for a stateless service: %v", err)
		}
	}
}

func TestAppsAreCompressed(t *testing.T) {
	a := servertest.Start(t)
	c, rec := serveRecorded(t, a)
	a.World.Run(t)
	deployShop(t, c)
	for path, want := range map[string]string{"/v1/apps": "gzip", "/v1/apps/shop": "gzip", "/v1/nodes": ""} {
		req, resp := httptest.NewRequest(http.MethodGet, path, nil), httptest.NewRecorder()
		req.Header.Set("Accept-Encoding", "gzip")
		rec.ServeHTTP(resp, req)
		if got := resp.Header().Get("Content-Encoding"); resp.Code != http.StatusOK || got != want {
			t.Errorf("GET %s: status %d, encoding %q, want %q", path, resp.Code, got, want)
		}
	}
}
