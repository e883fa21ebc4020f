package kube

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"mime/multipart"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/coder/websocket"
	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/v1/tarball"

	"github.com/holdfast/holdfast/test/hub"
	"github.com/holdfast/holdfast/test/netlab"
)

func (l lab) example(name string) string {
	return filepath.Join(netlab.Repository(l), "examples", name)
}

// What converters usually get wrong works: see the comments in testdata/pitfalls. The export runs without root.
func testPitfalls(l lab) {
	dir := l.publicDir()
	l.check(os.CopyFS(dir, os.DirFS("testdata/pitfalls")))
	l.must(exec.Command("install", netlab.Binary(l), filepath.Join(dir, "holdfast")))
	export := func(env ...string) string {
		cmd := l.exportCommand(dir)
		cmd.Path, cmd.Env = filepath.Join(dir, "holdfast"), append(env, append(l.env, "HOME="+dir)...)
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: 65534, Gid: 65534}}
		return l.must(cmd)
	}
	l.deploy("pitfalls", export())
	want := func(workload, script, want string) {
		l.Helper()
		if got := l.kubectl("exec -n pitfalls "+workload+" -- sh -c", script); strings.TrimSpace(got) != want {
			l.Errorf("%s in %s prints %q, want %q", script, workload, got, want)
		}
	}
	want("deploy/web", "cat /srv/owned/seed /srv/owned/log; stat -c %u:%a /srv/owned; id -u", "from the image\nmigrated 1\nstarted\n33:750\n33")
	want("deploy/web", "wget -qO- http://my_db:8080/seed http://db.internal:8080/seed http://no-ports:9000/seed", strings.Repeat("from the image\n", 2)+"from the image")
	want("deploy/web", `echo "$PRICE $SWITCH $ZIP"; cat /run/secrets/token; find /site -type f | sort`, "$(HOME) $$5 off 01234\nsesame\n/site/index.html\n/site/sub/index.html")
	want("deploy/web", "ls /var/run/secrets/kubernetes.io 2>/dev/null | wc -l", "0")
	l.expect(l.published("pitfalls", "web"), "http://web/sub/", "nested")

	if again := l.apply(export(), "--dry-run=server"); strings.Contains(again, "created") {
		l.Errorf("a second export has other objects:\n%s", again)
	}
	l.check(os.WriteFile(filepath.Join(dir, "site/index.html"), []byte("changed"), 0o644))
	l.deploy("pitfalls", export("RELEASE=2"))
	l.expect(l.published("pitfalls", "web"), "http://web/", "changed")
	want("deploy/web", "cat /srv/owned/log | sort", "got USR1\nmigrated 1\nmigrated 2\nstarted\nstarted\nstopping")
}

func (l lab) imageCache() string {
	cache, err := os.UserCacheDir()
	l.check(err)
	return filepath.Join(cache, "holdfast")
}

// pushServers pushes the stand-ins for Docker Hub's images.
func (l lab) pushServers() {
	saved, err := hub.Save(l.Context(), l.imageCache(), l.TempDir())
	l.check(err)
	for _, ref := range []string{"nginx:1.28", "postgres:17", "redis:8", "python:3.13-slim"} {
		tag, err := name.NewTag(ref)
		l.check(err)
		img, err := tarball.ImageFromPath(saved, &tag)
		l.check(err)
		l.push(ref, img)
	}
}

// examples/postcards works after kubectl apply, with no container restarted, and keeps its data when its pods are deleted.
func testPostcards(l lab) {
	l.Cleanup(func() { l.kubectl("delete namespace postcards --ignore-not-found") }) // the engine runs it later
	l.pushServers()
	l.deploy("postcards", l.export(l.example("postcards"), "--push", "registry.example/me"))
	if restarts := l.kubectl("get pods -n postcards -o jsonpath={..restartCount}"); strings.Trim(restarts, "0 ") != "" {
		l.Errorf("containers were restarted: %s", restarts)
	}
	client := l.published("postcards", "proxy")
	l.expect(client, "http://postcards/cards", "[")
	ctx, cancel := context.WithTimeout(l.Context(), 2*time.Minute)
	defer cancel()
	browser, _, err := websocket.Dial(ctx, "ws://postcards/live", &websocket.DialOptions{HTTPClient: client})
	l.check(err)
	defer browser.CloseNow()
	_, _, err = browser.Read(ctx) // confirms the subscription
	l.check(err)

	var form bytes.Buffer
	w := multipart.NewWriter(&form)
	w.WriteField("text", "Greetings from Kubernetes")
	part, _ := w.CreateFormFile("picture", "me")
	fmt.Fprint(part, "a picture")
	w.Close()
	resp, err := client.Post("http://postcards/cards", w.FormDataContentType(), &form)
	l.check(err)
	defer resp.Body.Close()
	var card struct{ ID string }
	if err := json.NewDecoder(resp.Body).Decode(&card); err != nil || resp.StatusCode != http.StatusCreated {
		l.Fatalf("posting a card: %s, %v", resp.Status, err)
	}
	if _, stamped, err := browser.Read(ctx); err != nil || string(stamped) != card.ID {
		l.Fatalf("the worker's stamp: %s, %v", stamped, err)
	}

	l.kubectl("delete pods -n postcards -l", "app.kubernetes.io/name in (db, redis)")
	l.expect(client, "http://postcards/cards", "Greetings from Kubernetes")
	l.expect(client, "http://postcards/pictures/"+card.ID, "a picture")
}

// installGatewayAPI installs the resource definitions of the version in go.mod.
func (l lab) installGatewayAPI() {
	module := strings.TrimSpace(l.must(exec.Command("go", "list", "-m", "-f", "{{.Dir}}", "sigs.k8s.io/gateway-api")))
	l.kubectl("apply --server-side -f", filepath.Join(module, "config/crd/standard"))
	l.kubectl("wait --for=condition=Established crd --all")
}

// A real Gateway API implementation serves the routes of examples/routes.
func testRoutes(l lab) {
	l.installGatewayAPI()
	l.apply(`apiVersion: gateway.networking.k8s.io/v1
kind: GatewayClass
metadata: {name: traefik}
spec: {controllerName: traefik.io/gateway-controller}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: public, namespace: default}
spec:
  gatewayClassName: traefik
  listeners: [{name: web, protocol: HTTP, port: 8000, allowedRoutes: {namespaces: {from: All}}}]
`)
	traefik := l.command("traefik", "--entrypoints.web.address=:8000", "--providers.kubernetesgateway", "--global.checknewversion=false")
	traefik.Stdout = l.Output()
	l.check(traefik.Start())
	defer func() { traefik.Process.Kill(); traefik.Wait() }()

	l.deploy("routes", l.export(l.example("routes"), "--push", "registry.example/me", "--gateway", "default/public"))
	l.expect(l.client("127.0.0.1:8000"), "http://shop.example/", "web")
	l.expect(l.client("127.0.0.1:8000"), "http://shop.example/api/healthz", "ok")
	l.expect(l.client("127.0.0.1:8000"), "http://shop.example/api/", "api")
	l.expect(l.client("127.0.0.1:8000"), "http://other.example/", "404")

	restricted := filepath.Join(l.TempDir(), "compose.yaml")
	l.check(os.WriteFile(restricted, []byte("services: {api: {x-holdfast: {route: {allow: [192.0.2.0/24]}}}}"), 0o600))
	l.apply(l.export(l.example("routes"), "--push", "registry.example/me", "--gateway", "default/public", "-f", "compose.yaml", "-f", restricted, "--skip-unsupported"))
	eventually(l.T, "a restricted route is closed, and does not fall through to /", func() error {
		resp, err := l.client("127.0.0.1:8000").Get("http://shop.example/api/")
		if err == nil && resp.Body.Close() == nil && resp.StatusCode < 500 {
			err = errors.New(resp.Status)
		}
		return err
	})
}

// The API server accepts the export of every example, and of a file that sets nearly every key.
func testExamples(l lab) {
	l.installGatewayAPI()
	l.pushServers()
	l.kubectl("create namespace examples")
	files, _ := filepath.Glob(l.example("*/compose.yaml"))
	if len(files) < 20 {
		l.Fatalf("there are only %d examples", len(files))
	}
	secrets := l.TempDir()
	l.check(os.WriteFile(filepath.Join(secrets, "compose.yaml"), []byte("secrets: {db_password: {file: "+secrets+"/compose.yaml}, jwt_key: {file: "+secrets+"/compose.yaml}}"), 0o600))
	common := []string{"--namespace", "examples", "--gateway", "default/public", "--skip-unsupported"}
	validate := func(name, manifests string) {
		if manifests != "" { // a static site has no objects
			l.Logf("%s: %d objects", name, strings.Count(l.apply(manifests, "--dry-run=server"), "\n"))
		}
	}
	for _, file := range files {
		dir, flags := filepath.Dir(file), append([]string{"--save", l.TempDir()}, common...)
		if filepath.Base(dir) == "arcade" { // make demo generates its secrets
			flags = append(flags, "-f", file, "-f", filepath.Join(secrets, "compose.yaml"))
		}
		validate(filepath.Base(dir), l.export(dir, flags...))
	}
	validate("everything", l.export(filepath.Join(netlab.Repository(l), "internal/kube/testdata/everything"), append(common, "--offline")...))
}

// Only the newest of two waiting migrations runs, the owner that it gives a volume stays, and a volume works below project files.
func testSuperseded(l lab) {
	export := func(env ...string) string {
		cmd := l.exportCommand("testdata/superseded")
		cmd.Env = append(cmd.Env, env...)
		return l.must(cmd)
	}
	l.apply(export("RELEASE=1", "CHECK=false"))
	old := strings.TrimSpace(l.kubectl("get jobs -n superseded -o name"))
	l.deploy("superseded", export("RELEASE=2", "CHECK=true"))
	eventually(l.T, "the superseded Job ends", func() error {
		return matches(l.kubectl("get -n superseded -o jsonpath={.status.failed}{.status.succeeded} "+old), `\d`)
	})
	got := l.kubectl("exec -n superseded statefulset/app -- sh -c", "cat /log/runs; stat -c %u /srv/owned; touch /site/cache/x")
	l.check(matches(got, "^2\n1234\n$"))
	l.kubectl("delete namespace superseded")
}
