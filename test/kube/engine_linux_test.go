package kube

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"net"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/jackc/pgx/v5"

	"github.com/holdfast/holdfast/internal/kube/render"
	"github.com/holdfast/holdfast/internal/load"
	"github.com/holdfast/holdfast/test/netlab"
	"github.com/holdfast/holdfast/test/testenv"
)

// testSmoke is the short test of CI: an update under load fails no request and keeps a session.
func testSmoke(l lab) {
	s := l.install().app("testdata/servers")
	s.run("up web")
	s.expect("GET /web/remember?name=ada", `^200`)
	s.underLoad("an update", func() { s.run("VERSION=2 up web") })
	s.play([]step{{line: "GET /web/", want: `^200 2 `}, {line: "GET /web/recall?name=ada", want: `^200 :1`}})
}

// underLoad fails if any request to web fails during do. Each request has its own connection, and takes 100 ms.
func (s site) underLoad(what string, do func()) {
	s.Helper()
	began := time.Now()
	r := during(s.Context(), load.AtMost(50, load.Get(s.client(), "http://gateway/web/slow?ms=100", nil)), do)
	if s.Logf("%s took %.1f s: %d of %d requests failed", what, time.Since(began).Seconds(), r.Failed, r.Sent); r.Failed > 0 || r.Sent == 0 {
		s.Errorf("failures: %v", r.Failures)
	}
}

// during calls send 50 times a second while do runs.
func during(ctx context.Context, send func(context.Context) error, do func()) *load.Result {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	result := make(chan *load.Result, 1)
	go func() { result <- load.Run(ctx, 50, send) }()
	do()
	stop()
	return <-result
}

func testUpdates(l lab) {
	s := l.install().app("testdata/servers")
	s.run("up web room")
	s.expect("GET /web/", `^200`)
	settle := func() {
		l.kubectl("wait --for=delete --timeout=2m pods -n servers -l", "app.kubernetes.io/name=web,holdfast.workload!="+l.workloadOf("servers", "web"))
	}
	s.underLoad("an update", func() { s.run("VERSION=2 up web"); settle() })
	s.underLoad("a rollback", func() { s.run("rollback web"); settle() })
	s.underLoad("a failed update", func() { s.play([]step{{line: "EXIT=1 up web", code: 6}}) })
	s.underLoad("an upgrade of Holdfast", func() { s.run("kube install --acme-email me@example.com -n " + namespace) })
	if l.dir == "" {
		return // the nodes of a named cluster are not the tests' to drain
	}
	for _, node := range []string{"node2", "node3"} {
		s.underLoad("kubectl drain "+node, func() {
			l.kubectl("drain --ignore-daemonsets --delete-emptydir-data --timeout=3m " + node)
			s.await("ps web", `(\nweb .* yes .*){3}`)
			l.kubectl("uncordon " + node)
			l.kubectl("rollout status --timeout=3m statefulset/holdfast -n " + namespace)
		})
	}
	before := l.apiWrites()
	time.Sleep(20 * time.Second) // an observation, not a wait
	if writes := l.apiWrites() - before; writes != 0 || before == 0 {
		l.Errorf("an idle cluster made %d writes to the API server, after %d", writes, before)
	}
}

// workloadOf returns the Deployment of a service that is not being scaled to zero.
func (l lab) workloadOf(app, service string) string {
	return l.kubectl("get deployments -n "+app, "-l", "app.kubernetes.io/name="+service, "-o", "jsonpath={.items[?(@.spec.replicas>0)].metadata.name}")
}

// apiWrites returns the number of requests so far that changed an object of a kind that Holdfast writes.
func (l lab) apiWrites() (n int) {
	for line := range strings.Lines(l.kubectl("get --raw /metrics")) {
		if matches(line, `^apiserver_request_total\{.*resource="(pods|deployments|statefulsets|jobs|services|secrets|configmaps|networkpolicies|poddisruptionbudgets|persistentvolumeclaims)",.*subresource="",verb="(APPLY|PATCH|POST|PUT|DELETE)"`) == nil {
			var count int
			fmt.Sscan(line[strings.LastIndexByte(line, ' '):], &count)
			n += count
		}
	}
	return n
}

// writers write numbered records, and remember those that were acknowledged.
type writers struct {
	mu    sync.Mutex
	acked []int64
	last  time.Time
	gap   time.Duration // the longest without an acknowledgement
}

func (w *writers) run(ctx context.Context, running *sync.WaitGroup, write func(context.Context, int64) error) {
	var next atomic.Int64
	w.last = time.Now()
	running.Go(func() {
		load.Run(ctx, 20, load.AtMost(20, func(context.Context) error {
			ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
			defer cancel()
			id := next.Add(1)
			err := write(ctx, id)
			if err == nil {
				w.mu.Lock()
				defer w.mu.Unlock()
				w.acked, w.gap, w.last = append(w.acked, id), max(w.gap, time.Since(w.last)), time.Now()
			}
			return err
		}))
	})
}

func (w *writers) count() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(w.acked)
}

func (s site) connectBank(ctx context.Context) (*pgx.Conn, error) {
	cfg, _ := pgx.ParseConfig("host=127.0.0.1 user=teller password=secret dbname=bank sslmode=disable")
	cfg.DialFunc = func(ctx context.Context, _, _ string) (net.Conn, error) { return s.dial(ctx, "15432") }
	return pgx.ConnectConfig(ctx, cfg)
}

// The node of the database's primary loses power, with a member and replicas of every service on it.
func testNodeLoss(l lab) {
	l.needsLab()
	servers := l.withServers(l.install()).app("testdata/servers")
	bank := servers.app("testdata/bank")
	servers.run("up web")
	bank.run("up")
	bank.run("db shell -- -c", "CREATE TABLE ledger (id bigint PRIMARY KEY)")
	primary := func() (node string) {
		bank.await("safety", `no committed transaction`)
		eventually(l.T, "one primary", func() error {
			node = l.kubectl("get pods -n bank -l holdfast.primary=true -o jsonpath={.items[*].spec.nodeName}")
			return matches(node, `^node\d$`)
		})
		return node
	}
	for primary() == "node1" { // the tests reach Services through it
		bank.run("db switchover")
	}
	node := primary()

	ctx, stop := context.WithCancel(l.Context())
	var sessions, rows writers
	var running sync.WaitGroup
	defer running.Wait()
	defer stop()
	sessions.run(ctx, &running, func(ctx context.Context, id int64) error {
		return matches(request(ctx, servers.client(), fmt.Sprint("GET /web/remember?name=k", id)), `^200`)
	})
	rows.run(ctx, &running, func(ctx context.Context, id int64) error {
		conn, err := bank.connectBank(ctx)
		if err == nil {
			defer conn.Close(ctx)
			_, err = conn.Exec(ctx, "INSERT INTO ledger VALUES ($1)", id)
		}
		return err
	})
	progress := func(what string) {
		a, b := sessions.count(), rows.count()
		eventually(l.T, "writes "+what, func() error {
			return matches(fmt.Sprint(sessions.count() > a+100, rows.count() > b+100), "true true")
		})
	}
	progress("before the power cut")
	l.must(exec.Command("./lab.sh", "kill-node", l.dir, node))
	start := sync.OnceFunc(func() { l.must(exec.Command("./lab.sh", "start-node", l.dir, node)) })
	defer start()
	progress("without " + node)
	servers.await("ps web", `^.*\n(web .* node[^`+node[4:]+`] .*\n){3}$`)
	start()
	eventually(l.T, "all pods are back", func() error {
		_, err := try(l.command("kubectl", "wait", "pods", "-A", "-l", "holdfast.installation="+namespace, "--for=condition=Ready", "--timeout=5s"))
		return err
	})
	bank.await("db status", `(?s)(standby.*){2}`)
	progress("with " + node + " back")
	stop()
	running.Wait()

	stored := map[string]bool{}
	for _, id := range strings.Fields(bank.run("db shell -- -Atc", "TABLE ledger")) {
		stored[id] = true
	}
	lostRows := slices.DeleteFunc(slices.Clone(rows.acked), func(id int64) bool { return stored[fmt.Sprint(id)] })
	lostKeys := slices.DeleteFunc(slices.Clone(sessions.acked), func(id int64) bool {
		var response string
		eventually(l.T, "the session store answers", func() error { // its first answer counts, but an error is none
			response = request(l.Context(), servers.client(), fmt.Sprint("GET /web/recall?name=k", id))
			err := matches(response, `^200 :\d`)
			if err != nil {
				l.Logf("read key %d: %s", id, response)
			}
			return err
		})
		return strings.HasPrefix(response, "200 :1")
	})
	l.Logf("%d of %d transactions lost, longest gap %.1f s; %d of %d session writes lost, longest gap %.1f s",
		len(lostRows), len(rows.acked), rows.gap.Seconds(), len(lostKeys), len(sessions.acked), sessions.gap.Seconds())
	if len(lostRows)+len(lostKeys) > 0 {
		l.Errorf("lost rows %v and keys %v", lostRows, lostKeys)
	}
}

// Each obstacle makes up fail with the service's name and the cause, and an object of someone else's stays as it is.
func testErrors(l lab) {
	installed := l.install()
	server := "command: [sleep, '1000'], init: true, image: " + render.DefaultBusyBoxImage
	if l.dir != "" { // only the nodes have a mirror of Docker Hub
		server = strings.Replace(server, render.DefaultBusyBoxImage, "10.99.0.1:5000/library/"+path.Base(render.DefaultBusyBoxImage), 1)
	}
	type obstacle struct{ service, prepare, want string }
	cases := map[string]obstacle{
		"quota":         {server, "create quota none --hard pods=0", `web.*exceeded quota`},
		"security":      {server + ", privileged: true", "label namespace error-security pod-security.kubernetes.io/enforce=baseline", `web.*PodSecurity`},
		"unschedulable": {server + ", deploy: {resources: {reservations: {memory: 9000g}}}", "", `web.*cannot be scheduled.*memory`},
		"pull":          {"image: registry.example/nowhere", "", `web.*nowhere`},
		"foreign":       {server, "create service clusterip web --tcp 1", `(?s)web.*Holdfast did not create it`},
		"namespace":     {server, "", `namespace error-namespace exists`},
		"unsupported":   {server + ", deploy: {mode: global}", "", `compose.yaml:1: services.web.deploy.mode`},
	}
	if l.dir != "" {
		const setDefault = "annotate --overwrite storageclass local storageclass.kubernetes.io/is-default-class="
		l.kubectl(setDefault + "false")
		defer l.kubectl(setDefault + "true")
		cases["vm"] = obstacle{server + ", x-holdfast: {isolation: vm}", "", `web.*no RuntimeClass kata`}
		cases["storage"] = obstacle{server + ", volumes: [/data], x-holdfast: {kind: stateful}", "", `web.*no default StorageClass`}
	}
	var running sync.WaitGroup
	for _, name := range slices.Sorted(maps.Keys(cases)) {
		tt, app, dir := cases[name], "error-"+name, l.TempDir()
		l.check(os.WriteFile(filepath.Join(dir, "compose.yaml"), fmt.Appendf(nil, "{name: %s, services: {web: {%s}}}", app, tt.service), 0o600))
		l.kubectl("create namespace " + app)
		l.Cleanup(func() { l.kubectl("delete namespace --wait=false " + app) })
		if name != "namespace" {
			l.kubectl(fmt.Sprintf("create rolebinding holdfast -n %s --clusterrole holdfast:%s:app --serviceaccount %[2]s:holdfast", app, namespace))
		}
		if tt.prepare != "" {
			l.kubectl(tt.prepare + " -n " + app)
		}
		s := installed.app(dir)
		running.Go(func() {
			out, code := s.try("up")
			if matches(out, tt.want) != nil || code == 0 {
				l.Errorf("%s: exit code %d, want an error that matches %s:\n%s", name, code, tt.want, out)
			}
		})
	}
	running.Wait()
	if port := l.kubectl("get service web -n error-foreign -o jsonpath={.spec.ports[*].port}"); port != "1" {
		l.Errorf("the foreign Service now has the ports %q", port)
	}
	for action, want := range map[string]string{
		"create pods -n error-quota": "yes", "get secrets -n kube-system": "no", "create pods -n " + namespace: "no", "create rolebindings -n error-quota": "no", "patch nodes": "no",
	} {
		got, _ := try(l.command("kubectl", append([]string{"auth", "can-i", "--as", "system:serviceaccount:" + namespace + ":holdfast"}, strings.Fields(action)...)...))
		if strings.TrimSpace(got) != want {
			l.Errorf("can the members %s: %q, want %s", action, got, want)
		}
	}
}

// An image disappears from its registry before a node has pulled it, and someone deletes a claim that is in use.
func testDeletions(l lab) {
	l.needsLab()
	dir := l.TempDir()
	img := l.imageOf(testenv.Program(l, "busybox"), []string{"sleep"}, "/bin/sleep", "1000")
	l.push("registry.example/gone:1", img)
	l.check(os.WriteFile(filepath.Join(dir, "compose.yaml"), []byte("{name: gone, services: {web: {image: '10.99.0.1:5000/gone:1'}}}"), 0o600))
	s := l.install().app(dir)
	s.run("up --no-start")
	digest, err := img.Digest()
	l.check(err)
	ref, err := name.NewDigest(l.registry + "/gone@" + digest.String())
	l.check(err)
	l.check(remote.Delete(ref))
	s.play([]step{{line: "up", code: 6, want: `web.*cannot pull an image`}})

	s = s.app("testdata/servers")
	s.run("up notes")
	l.kubectl("delete pvc --all --wait=false -n servers")
	s.await("events", `volume.deleting.*is lost when its pod stops`)
	s.play([]step{{line: "kill notes.1"}, {line: "ps notes", want: `is missing`, await: true}})
}

// Uninstalling keeps the apps' data, a member that loses its volume is replaced, and images need no registry.
func testInstall(l lab) {
	l.needsLab()
	s := l.install()
	uninstall := func() { s.run("kube uninstall --force --delete-data -n " + namespace) }
	uninstall()
	archive := filepath.Join(l.dir, "holdfast.tar")
	image := strings.TrimSpace(s.run("kube image -o " + archive))
	l.must(exec.Command("./lab.sh", "import", l.dir, archive))
	s = l.install("--image", image)
	l.Cleanup(uninstall)
	s = s.app("testdata/servers")
	s.play([]step{{line: "up web notes"}, {line: "GET /web/remember?name=ada", want: `^200`, await: true}, {line: "POST /notes/note?text=first", want: `^200`}})
	intact := []step{{line: "GET /web/recall?name=ada", want: `^200 :1`, await: true}, {line: "GET /notes/note", want: `^200 first`, await: true}}

	s.run("kube uninstall --force -n " + namespace)
	if left := l.kubectl("get pods -A -o name -l holdfast.installation=" + namespace); left != "" {
		l.Errorf("after uninstall: %s", left)
	}
	s.dial = l.install("--image", image).dial // the load balancer is a new one
	s.play(intact)

	l.kubectl("delete --wait=false pvc -n " + namespace + " " + l.kubectl("get pod holdfast-0 -o jsonpath={..claimName} -n "+namespace))
	l.kubectl("delete pod holdfast-0 -n " + namespace)
	s.run("kube install -n " + namespace)
	s.await("node ls", `^.*\n(holdfast-\d .*\n){3}$`)
	s.play(intact)
}

// The examples run with unchanged files.
func testEngineExamples(l lab) {
	l.needsLab()
	l.pushServers()
	s := l.withServers(l.install())
	for _, example := range []struct {
		name  string
		steps []step
	}{
		{"arcade", []step{{line: "GET /", want: `^200`}, {line: "GET /site/", want: `^200`}, {line: "GET /api/healthz", want: `^200`}, {line: "GET /arena/", want: `^200`}}},
		{"shop", []step{
			{line: "POST /login?user=ada", want: `^200`}, {line: "POST /cart?article=tea", want: `"tea":1`}, {line: "kill web.1"}, {line: "kill web.2"},
			{line: "GET /cart", want: `"tea":1`, await: true}, {line: "GET /express/healthz", want: `^200`}, {line: "GET /classic/healthz", want: `^200`},
		}},
		{"postcards", []step{{line: "GET :18024/cards", want: `^200 {"cards"`, await: true}}},
	} {
		l.Run(example.name, func(t *testing.T) {
			l, s := l.on(t), s
			dir := t.TempDir()
			l.check(os.CopyFS(dir, os.DirFS(l.example(""))))
			dir = filepath.Join(dir, example.name)
			for _, secret := range []string{"db_password", "jwt_key"} { // make demo generates them
				l.check(os.MkdirAll(filepath.Join(dir, "secrets"), 0o700))
				l.check(os.WriteFile(filepath.Join(dir, "secrets", secret), []byte(strings.Repeat(secret, 5)), 0o600))
			}
			l.export(dir, "--save", t.TempDir(), "--gateway", "any", "--skip-unsupported") // builds here, as the lab cannot download
			s.T = t
			s = s.app(dir)
			s.run("up")
			s.play(example.steps)
		})
	}
}

// testMigration follows "Move a running app" in docs/guides/kubernetes.md.
func testMigration(l lab) {
	l.needsLab()
	dir := l.TempDir()
	file := fmt.Sprintf("name: moved\ninclude: [%[1]s/bank/compose.yaml]\nservices: {web: {extends: {file: %[1]s/servers/compose.yaml, service: web}}}",
		filepath.Join(netlab.Repository(l), "test/kube/testdata"))
	l.check(os.WriteFile(filepath.Join(dir, "compose.yaml"), []byte(file), 0o600))
	sites := map[string]site{"old": l.withServers(native(l.T)).app(dir), "kubernetes": l.withServers(l.install()).app(dir)}
	sites["old"].run("up")
	sites["old"].run("db shell -- -c", "CREATE TABLE kept AS SELECT 42 AS n")
	sites["old"].expect("GET /web/remember?name=ada", `^200`)

	guide, err := os.ReadFile(filepath.Join(netlab.Repository(l), "docs/guides/kubernetes.md"))
	l.check(err)
	for _, m := range regexp.MustCompile(`(?m)^holdfast --context (\w+) ([^<\n]+)(?:< (.+))?$`).FindAllStringSubmatch(string(guide), -1) {
		cmd := sites[m[1]].cli(dir, strings.Fields(m[2])...)
		if m[3] != "" {
			input, err := os.ReadFile(filepath.Join(dir, m[3]))
			l.check(err)
			cmd.Stdin = bytes.NewReader(input)
		}
		l.must(cmd)
	}
	sites["kubernetes"].expect("GET /web/recall?name=ada", `^200 :1`)
	l.check(matches(sites["kubernetes"].run("db shell -- -Atc", "TABLE kept"), `^42\n$`))
}
