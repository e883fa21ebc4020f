package e2e

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/netlab"
	"github.com/holdfast/holdfast/test/npmtest"
)

// examples maps each directory in examples/ to the check that runs once it is up. The arcade and
// the nil entries have their own tests.
var examples = map[string]func(example){
	"configs": func(e example) {
		e.wantGet(":18007/files", "Welcome.", "name = you", "price = 5 $")
	},
	"shop": func(e example) {
		for path, service := range map[string]string{"": "web", "/express": "express", "/classic": "classic"} {
			v := visit(e.app, path, "ada")
			v.buys("tea")
			for _, r := range e.waitReady(service, 2) {
				e.run("kill", r.ID)
			}
			if e.Slow > 1 { // an emulated start outlasts the time for which the gateway holds a request
				e.waitReady(service, 2)
			}
			v.buys("tea")
		}
		if out := e.run("sessions", "ls"); !strings.Contains(out, "shop/web") {
			e.T.Errorf("sessions ls: %s", out)
		}
	},
	"debian": func(e example) {
		e.wantGet(":18004/", "nginx from a Debian package")
	},
	"depends-on": func(e example) {
		e.wantGet(":18009/peer", "database from")
		db, migrate, web := e.one("db"), e.one("migrate"), e.one("web")
		if db.Status.ReadyAt.After(migrate.Created) || migrate.Status.Finished.After(web.Created) || migrate.Status.ExitCode != 0 {
			e.T.Errorf("db ready %s, migrate created %s finished %s with %d, web created %s", db.Status.ReadyAt, migrate.Created,
				migrate.Status.Finished, migrate.Status.ExitCode, web.Created)
		}
	},
	"edge": func(e example) {
		e.wantGet("/old/page", "web from", "path /page") // after the redirect
		e.wantResponse("/", map[string]string{"X-Canary": "1"}, 200, "canary from")
		e.wantResponse("/admin", nil, 401, "name and password")
		e.wantResponse("/admin", map[string]string{"Authorization": "Basic YW5uOmNvcnJlY3QtaG9yc2U="}, 200, "web from")
		e.Eventually(20*time.Second, "a client that asks too often is told so", func() error {
			answers := make(chan error)
			for range 20 { // concurrently: on a slow machine, sequential requests stay under the rate limit
				go func() {
					_, err := e.get("/api")
					answers <- err
				}()
			}
			refused, last := false, error(nil)
			for range 20 {
				if last = <-answers; last != nil && strings.Contains(last.Error(), "answered 429") {
					refused = true
				}
			}
			if !refused {
				return fmt.Errorf("none of 20 was refused, the last: %v", last) //nolint:errorlint // the error may be nil
			}
			return nil
		})
	},
	"global": func(e example) { e.one("collector") },
	"go": func(e example) {
		e.wantGet(":18002/", "hello from")
		e.wantGet(":18003/", "built with flags from")
	},
	"healthcheck": func(e example) {
		e.wantGet(":18008/healthz", "ok")
		slow := e.one("slow").Status
		if took := slow.ReadyAt.Sub(slow.Started); took < 3*time.Second {
			e.T.Errorf("slow was said to be ready after %s", took)
		}
		if !e.one("classic").Status.Ready {
			e.T.Error("classic is not ready")
		}
	},
	"hello": func(e example) {
		e.waitReady("web", 3)
		hosts := map[string]bool{}
		e.Eventually(10*time.Second, "all three replicas answer", func() error {
			text, err := e.get(":18001/")
			hosts[text] = true
			if len(hosts) < 3 {
				return fmt.Errorf("%v, %v", hosts, err) //nolint:errorlint // the error may be nil
			}
			return nil
		})
		e.run("scale", "web=5")
		e.waitReady("web", 5)
	},
	"hooks": func(e example) {
		e.wantGet(":18013/files", "prepared", "started")
		e.run("restart", "web")
		e.wantGet(":18013/files", "stopping")
	},
	"jobs": func(e example) {
		if text := e.run("job", "run", "report"); !strings.Contains(text, "all is well") {
			e.T.Errorf("report printed %q", text)
		}
		e.run("job", "run", "ping")
	},
	"limits": func(e example) {
		e.wantGet(":18012/eat?mb=16", "ate 16 MB")
		first := e.one("web")
		e.get(":18012/eat?mb=128")
		e.waitReplaced(first, 1)
		for _, r := range e.replicas("web", true) {
			if r.ID == first.ID && !r.Status.OOM {
				e.T.Errorf("the first ended as %+v", r.Status)
			}
		}
	},
	"networks": func(e example) {
		e.wantGet(":18011/peer", "heard: api-1 heard: data from")
		if r := e.Try(e.dir, "exec", "web", "/hello", "check", "http://db:8080/"); r.Code != 1 || !strings.Contains(r.Err, "no such host") {
			e.T.Errorf("web to db: exit %d: %s%s", r.Code, r.Out, r.Err)
		}
	},
	"ports": func(e example) {
		e.wantGet(":18015/", "hello from")
		e.wantGet(":18016/", "hello from")
		for _, p := range e.service("web").Ports {
			if p.AppProtocol == "http" {
				e.wantGet(fmt.Sprintf(":%d/", p.Published), "hello from")
				return
			}
		}
		e.T.Error("no port was chosen")
	},
	"postcards": nil,
	"minetest":  nil,
	"teeworlds": nil,
	"profiles": func(e example) {
		e.wantGet(":18018/", "hello from")
		if len(e.replicas("debug", true)) > 0 {
			e.T.Error("debug runs without its profile")
		}
		e.run("up", "--profile", "debug")
		e.wantGet(":18019/peer", "hello from web-1")
	},
	"restart": func(e example) {
		first := e.one("web")
		e.get(":18017/crash")
		e.waitReplaced(first, 1)
		e.Eventually(20*time.Second, "broken is given up after three attempts", func() error {
			if n := len(e.replicas("broken", false)); n > 0 || e.service("broken").Backoff.Failures < 3 {
				return fmt.Errorf("%d replicas, %+v", n, e.service("broken").Backoff)
			}
			return nil
		})
		if once := e.one("once").Status; once.State != holdfast.Stopped || once.ExitCode != 0 {
			e.T.Errorf("once ended as %+v", once)
		}
	},
	"reuse": func(e example) {
		e.wantGet(":18021/", "based from")
		e.wantGet(":18021/peer", "backend from")
		e.wantGet(":18022/peer", "backend from")
	},
	"rollout": func(e example) {
		e.wantGet(":18014/", "version 1")
		e.Env = append(slices.Clip(e.Env), "VERSION=2")
		e.underLoad(100, ":18014/", func() { e.run("up") })
		e.wantGet(":18014/", "version 2")
		if text := e.run("history", "web"); strings.Count(text, "\n") < 3 {
			e.T.Errorf("history is %q", text)
		}
	},
	"routes": func(e example) {
		e.wantGetOf("shop.example", "/", "web from", "path /")
		e.wantGetOf("shop.example", "/api/x", "api from", "path /x")
	},
	"scale": func(e example) {
		e.wantGet("/", "hello from")
		e.run("scale", "web=3")
		e.waitReady("web", 3)
		e.run("scale", "web=auto")
		if why := e.run("scale", "--why", "web"); !strings.Contains(why, "load, ") || !strings.Contains(why, "cpu 0.8, in_flight 20, latency 0.25") {
			e.T.Errorf("scale --why: %s", why)
		}
		if out := e.run("scale", "simulate", "web", "-f", filepath.Join(e.dir, "compose.yaml"), "--trace", filepath.Join(e.dir, "monday.csv")); !strings.Contains(out, "replica-seconds") {
			e.T.Errorf("scale simulate: %s", out)
		}
	},
	"secrets": func(e example) {
		e.wantGet(":18006/files", "/run/secrets/password: ", "/run/secrets/api-token: 3 bytes")
	},
	"security": func(e example) {
		e.wantGet(":18023/", "hello from")
		if r := e.Try(e.dir, "exec", "web", "/hello", "append", "/etc/x", "y"); r.Code != 1 || !strings.Contains(r.Err, "read-only file system") {
			e.T.Errorf("write to /etc: exit %d: %s%s", r.Code, r.Out, r.Err)
		}
	},
	"static": func(e example) {
		site := map[string]string{"Host": "site.example"}
		e.wantResponse("/", site, 200, "assets/site.css")
		e.wantResponse("/assets/site.css", site, 200, "{")
		e.wantResponse("/nothing/here", site, 404, "<")
		e.wantResponse("/%2e%2e/compose.yaml", site, 404, "<")
		e.wantResponse("/", map[string]string{"Host": "site.example", "If-Modified-Since": "Fri, 01 Jan 2100 00:00:00 GMT"}, 304, "")
	},
	"tokens": func(e example) {
		e.wantResponse("/me", nil, 401, "a token or API key is required")
		resp, err := e.Client().Post("http://127.0.0.1/token?player=ada", "", nil)
		if err != nil {
			e.T.Fatal(err)
		}
		defer resp.Body.Close()
		var answer struct{ Token string }
		if err := json.NewDecoder(resp.Body).Decode(&answer); err != nil {
			e.T.Fatal(err)
		}
		bearer := map[string]string{"Authorization": "Bearer " + answer.Token, "X-Player": "eve"}
		e.wantResponse("/me", bearer, 200, `"player":"ada"`)
		e.wantResponse("/me", map[string]string{"Authorization": "Bearer " + answer.Token + "x"}, 401, "not valid")
	},
	"variables": func(e example) {
		e.wantGet(":18020/", "hi from", "version 3")
	},
	"volumes": func(e example) {
		e.wantGet(":18005/visits", "visit 1")
		e.run("restart", "counter")
		e.wantGet(":18005/visits", "visit 2")
	},
}

// exampleEnv are the variables that the first lines of the examples set.
var exampleEnv = []string{"NAME=you", "API_TOKEN=abc", "GREETING=hi"}

type example struct{ app }

// one returns the newest replica of a service, ended or not.
func (e example) one(service string) api.ReplicaView {
	e.T.Helper()
	all := e.replicas(service, true)
	if len(all) == 0 {
		e.T.Fatalf("%s has no replica", service)
	}
	return slices.MaxFunc(all, func(x, y api.ReplicaView) int { return x.Created.Compare(y.Created) })
}

// wantGet fails the test unless the response from address, a port and path on the node, contains
// all texts.
func (e example) wantGet(address string, texts ...string) {
	e.T.Helper()
	body := e.mustGet(address)
	for _, text := range texts {
		if !strings.Contains(body, text) {
			e.T.Errorf("GET %s answered %q, want %q in it", address, body, text)
		}
	}
}

// wantGetOf is wantGet of a host behind the gateway's port.
func (e example) wantGetOf(host, path string, texts ...string) {
	e.T.Helper()
	req, err := http.NewRequestWithContext(e.T.Context(), http.MethodGet, "http://127.0.0.1"+path, nil)
	if err != nil {
		e.T.Fatal(err)
	}
	req.Host = host
	resp, err := e.Client().Do(req)
	if err != nil {
		e.T.Fatal(err)
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		e.T.Fatal(err)
	}
	for _, text := range texts {
		if !strings.Contains(string(body), text) {
			e.T.Errorf("GET %s of %s answered %d %q, want %q in it", path, host, resp.StatusCode, body, text)
		}
	}
}

func TestExamples(t *testing.T) {
	t.Parallel()
	runExamples(t, started(t))
}

// runExamples brings each example up on a node, one after the other.
func runExamples(t *testing.T, n *netlab.Node) {
	t.Helper()
	dir := filepath.Join(repository(t), "examples")
	entries, err := os.ReadDir(dir)
	if err != nil {
		t.Fatal(err)
	}
	npmtest.OnPath(t)
	n.Env = exampleEnv
	for _, entry := range entries {
		if !entry.IsDir() || entry.Name() == "arcade" {
			continue
		}
		t.Run(entry.Name(), func(t *testing.T) {
			check, known := examples[entry.Name()]
			if !known {
				t.Fatal("say in examples what must be true of it")
			}
			if check == nil {
				return
			}
			on := *n
			on.T = t
			e := example{app{&on, filepath.Join(dir, entry.Name())}}
			defer e.wantOnly(e.present()...) // ignore leftovers of other examples
			defer e.run("down", "--volumes")
			up := []string{"up"}
			if e.Slow > 1 && entry.Name() == "shop" { // under emulation, Node.js needs over a minute to load its modules
				patient := filepath.Join(t.TempDir(), "slow.yaml")
				if err := os.WriteFile(patient, []byte("services: {express: {x-holdfast: {health: {readiness: {start_period: 10m}}}}}"), 0o644); err != nil {
					t.Fatal(err)
				}
				up = append(up, "-f", "compose.yaml", "-f", patient)
			}
			// up may report the failure of an example that is deliberately broken.
			if r := e.Try(e.dir, up...); r.Code != 0 && (entry.Name() != "restart" || r.Code != 6) {
				t.Fatalf("up: exit %d\n%s%s", r.Code, r.Out, r.Err)
			}
			check(e)
		})
	}
}

// wantResponse requests a path with headers, and checks the response's status and text.
func (e example) wantResponse(path string, header map[string]string, status int, text string) {
	e.T.Helper()
	client := e.Client()
	defer client.CloseIdleConnections()
	req, err := http.NewRequestWithContext(e.T.Context(), http.MethodGet, "http://127.0.0.1"+path, nil)
	if err != nil {
		e.T.Fatal(err)
	}
	for name, value := range header {
		req.Header.Set(name, value)
	}
	req.Host = header["Host"]
	resp, err := client.Do(req)
	if err != nil {
		e.T.Fatalf("GET %s: %v", path, err)
	}
	defer resp.Body.Close()
	if body, err := io.ReadAll(resp.Body); err != nil || resp.StatusCode != status || !strings.Contains(string(body), text) {
		e.T.Errorf("GET %s: %d %q, %v; want %d %q", path, resp.StatusCode, body, err, status, text)
	}
}

// present returns the names of the existing apps and volumes.
func (a app) present() (names []string) {
	a.T.Helper()
	client := api.Dial(a.Socket())
	defer client.Close()
	ctx, cancel := context.WithTimeout(a.T.Context(), time.Minute)
	defer cancel()
	apps, err := client.Apps(ctx)
	volumes, err2 := client.Volumes(ctx)
	if err := errors.Join(err, err2); err != nil {
		a.T.Error(err)
	}
	for _, app := range apps {
		names = append(names, "app "+app.Name)
	}
	for _, v := range volumes {
		names = append(names, "volume "+v.Name)
	}
	return names
}

// wantOnly fails the test unless present returns exactly these names.
func (a app) wantOnly(names ...string) {
	a.T.Helper()
	if left := a.present(); !slices.Equal(left, names) {
		a.T.Errorf("after down there are %q, want %q", left, names)
	}
}

// The first lines of each example say how to start it; the command must name a file that is there.
func TestExamplesDocumentStartCommand(t *testing.T) {
	command := regexp.MustCompile(`holdfast up -f (examples/\S+)`)
	for name := range examples {
		path := filepath.Join("examples", name, "compose.yaml")
		text, err := os.ReadFile(filepath.Join(repository(t), path))
		if err != nil {
			t.Fatal(err)
		}
		if found := command.FindSubmatch(text); found == nil || string(found[1]) != path {
			t.Errorf("%s does not say `holdfast up -f %s`", path, path)
		}
	}
}
