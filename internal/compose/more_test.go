package compose_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/holdfast/holdfast/internal/compose"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func load(t *testing.T, text string, env ...string) (*compose.Project, error) {
	t.Helper()
	return compose.Load(t.Context(), compose.Options{
		Files: []string{"-"}, Stdin: strings.NewReader(text), Env: env, Platform: func() string { return "linux/amd64" },
	})
}

func TestKindsOfError(t *testing.T) {
	_, err := load(t, "services: {web: {image: web, gpus: all}}")
	if !errors.Is(err, holdfast.ErrUnsupported) || errors.Is(err, holdfast.ErrInvalid) {
		t.Errorf("a refused key alone: %v", err)
	}
	_, err = load(t, "services: {web: {image: web, gpus: all, prots: []}}")
	if !errors.Is(err, holdfast.ErrUnsupported) || !errors.Is(err, holdfast.ErrInvalid) {
		t.Errorf("a refused key and a mistake: %v", err)
	}
	var problems compose.Problems
	if !errors.As(err, &problems) || len(problems) != 2 || problems[0].Line != 1 {
		t.Errorf("not two problems on line 1: %#v", err)
	}
}

// TestSecretsAreNotPrinted looks for content of secrets and configs in all that is printed.
func TestSecretsAreNotPrinted(t *testing.T) {
	p, err := load(t, `
services: {web: {image: web, secrets: [token], configs: [text]}}
secrets: {token: {environment: TOKEN}}
configs: {text: {content: "hush-hush config"}}
`, "TOKEN=hush-hush secret")
	if err != nil {
		t.Fatal(err)
	}
	if n := len(p.Deployment.Files); n != 2 || string(p.Deployment.Files[1].Data) != "hush-hush secret" {
		t.Errorf("the deployment lacks the content: %v", p.Deployment.Files)
	}
	for name, render := range map[string]func(*compose.Project) ([]byte, error){"YAML": compose.Resolved, "JSON": compose.ResolvedJSON} {
		out, err := render(p)
		if err != nil {
			t.Fatal(err)
		}
		if bytes.Contains(out, []byte("hush-hush")) || bytes.Contains(out, []byte("aHVzaC1odXNo")) {
			t.Errorf("%s shows content:\n%s", name, out)
		}
		if !bytes.Contains(out, []byte("token")) {
			t.Errorf("%s does not name the secret:\n%s", name, out)
		}
	}
}

func TestTooLarge(t *testing.T) {
	for key, bytes := range map[string]int{"secrets": 500<<10 + 1, "configs": 1<<20 + 1} {
		text := "services: {web: {image: web, " + key + ": [x]}}\n" + key + ": {x: {environment: X}}\n"
		if _, err := load(t, text, "X="+strings.Repeat("x", bytes)); err == nil || !strings.Contains(err.Error(), "too large") {
			t.Errorf("%s of %d bytes: %v", key, bytes, err)
		}
		if _, err := load(t, text, "X="+strings.Repeat("x", bytes-1)); err != nil {
			t.Errorf("%s of %d bytes: %v", key, bytes-1, err)
		}
	}
	if _, err := load(t, strings.Repeat("# no end\n", 2<<20)); err == nil || !strings.Contains(err.Error(), "larger than") {
		t.Errorf("a file of 18 MiB: %v", err)
	}
	t.Chdir(t.TempDir())
	if err := os.WriteFile("big", make([]byte, 3<<20), 0o644); err != nil {
		t.Fatal(err)
	}
	_, err := load(t, "services: {web: {image: web, configs: [x]}}\nconfigs: {x: {file: big}}")
	if err == nil || !strings.Contains(err.Error(), "the limit is 1024 KiB") {
		t.Errorf("a config file of 3 MiB: %v", err)
	}
}

// TestSameEachTime loads large files repeatedly to detect any dependence on map order.
func TestSameEachTime(t *testing.T) {
	good, bad := readScript(t, "testdata/good/mastodon.txt"), readScript(t, "testdata/bad/several-mistakes.txt")
	for _, s := range []*script{good, bad} {
		s.unpack(t)
		var first string
		for range 20 {
			p, err := compose.Load(t.Context(), s.opt)
			got := ""
			if err != nil {
				got = err.Error()
			} else if out, err := json.Marshal([]any{p.Deployment, p.Sources, p.Notes}); err != nil {
				t.Fatal(err)
			} else {
				got = string(out)
			}
			if first == "" {
				first = got
			}
			if got != first {
				t.Fatalf("now\n%s\nbefore\n%s", got, first)
			}
		}
	}
}

func TestResolvedJSON(t *testing.T) {
	p, err := load(t, "name: x\nservices: {web: {image: web, x-holdfast: {kind: stateful}}}")
	if err != nil {
		t.Fatal(err)
	}
	out, err := compose.ResolvedJSON(p)
	if err != nil {
		t.Fatal(err)
	}
	var got struct {
		Name     string
		Services map[string]holdfast.Spec
	}
	if err := json.Unmarshal(out, &got); err != nil {
		t.Fatal(err)
	}
	if s := got.Services["web"]; got.Name != "x" || s.Kind != holdfast.Stateful || s.KindReason != "declared" || s.Process.StopGrace == 0 {
		t.Errorf("got %+v", got)
	}
}

func TestCancelled(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	_, err := compose.Load(ctx, compose.Options{Files: []string{"-"}, Stdin: strings.NewReader("services: {web: {image: web}}")})
	if !errors.Is(err, context.Canceled) {
		t.Errorf("got %v", err)
	}
}

// TestProject checks what Load says of the files.
func TestProject(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "shop")
	if err := os.MkdirAll(filepath.Join(dir, "sub"), 0o755); err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(dir, "compose.yaml")
	if err := os.WriteFile(file, []byte("services: {web: {image: web}}"), 0o644); err != nil {
		t.Fatal(err)
	}
	t.Chdir(filepath.Join(dir, "sub"))
	p, err := compose.Load(t.Context(), compose.Options{})
	if err != nil {
		t.Fatal(err)
	}
	if p.Name != "shop" || p.Dir != dir || !slices.Equal(p.Files, []string{file}) || p.Deployment.Name != "shop" {
		t.Errorf("got name %s, dir %s, files %v", p.Name, p.Dir, p.Files)
	}
}

// FuzzLoad feeds bytes to Load: it must return, with a project or with an error of a kind.
func FuzzLoad(f *testing.F) {
	for _, dir := range []string{"good", "bad"} {
		names, err := filepath.Glob(filepath.Join("testdata", dir, "*.txt"))
		if err != nil {
			f.Fatal(err)
		}
		for _, name := range names {
			data, err := os.ReadFile(name)
			if err != nil {
				f.Fatal(err)
			}
			_, text, _ := strings.Cut(string(data), "-- compose.yaml --\n")
			text, _, _ = strings.Cut(text, "\n-- ")
			f.Add([]byte(text))
		}
	}
	f.Add([]byte("services: {web: &a {image: *a}}"))
	f.Add([]byte("a: &a [*a]\nservices: *a"))
	f.Add([]byte("x: &x {<<: *x}\nservices: {web: *x}"))
	empty := f.TempDir()
	f.Fuzz(func(t *testing.T, data []byte) {
		if bytes.Contains(data, []byte("/")) {
			return // do not read the files of the machine that runs the fuzzer
		}
		p, err := compose.Load(t.Context(), compose.Options{
			Files: []string{"-"}, Stdin: bytes.NewReader(data), ProjectDir: empty, ProjectName: "fuzz", Platform: func() string { return "linux/amd64" },
		})
		if err != nil {
			if holdfast.KindOf(err) == nil {
				t.Errorf("an error of no kind: %v", err)
			}
			return
		}
		if _, err := compose.Resolved(p); err != nil {
			t.Errorf("Resolved: %v", err)
		}
		if _, err := compose.ResolvedJSON(p); err != nil {
			t.Errorf("ResolvedJSON: %v", err)
		}
	})
}

// A limit queues requests, so it must also trigger scaling, whatever other signals the service has.
func TestLimitIsATarget(t *testing.T) {
	for target, want := range map[string][]holdfast.Signal{
		"{rate: 50}":               {{Kind: holdfast.InFlight, Target: 8}, {Kind: holdfast.Rate, Target: 50}},
		"{in_flight: 4, cpu: 50%}": {{Kind: holdfast.CPU, Target: 0.5}, {Kind: holdfast.InFlight, Target: 4}},
	} {
		p, err := load(t, "services: {web: {image: web, x-holdfast: {scale: {max: 5, limit: 8, target: "+target+"}}}}")
		if err != nil {
			t.Fatal(err)
		}
		if got := p.Deployment.Services[0].Scale.Signals; !slices.Equal(got, want) {
			t.Errorf("%s: scales by %+v, want %+v", target, got, want)
		}
	}
}

// TestModel renders an app in Compose's own form: loaded again, without its variables, it is the same app.
func TestModel(t *testing.T) {
	const text = `
name: shop
services:
  web:
    image: web:${TAG:-1}
    environment: {PRICE: "5$$", TOKEN: "${TOKEN:?set it}"}
    ports: ["8080:80"]
    secrets: [token]
  debug: {image: debug, profiles: [tools]}
secrets: {token: {environment: TOKEN}}
`
	p, err := load(t, text, "TOKEN=hush-hush")
	if err != nil {
		t.Fatal(err)
	}
	for _, asJSON := range []bool{false, true} {
		model, err := p.Model(asJSON)
		if err != nil {
			t.Fatal(err)
		}
		again, err := load(t, string(model), "TOKEN=hush-hush")
		if err != nil {
			t.Fatalf("%v\n%s", err, model)
		}
		if !reflect.DeepEqual(p.Deployment.Services, again.Deployment.Services) {
			t.Errorf("loaded again it differs: %+v\nwas %+v\n%s", again.Deployment.Services, p.Deployment.Services, model)
		}
	}
	if got := strings.Join(p.Profiles(), " "); got != "tools" {
		t.Errorf("profiles are %s", got)
	}
	if env := p.Environment(); !slices.Contains(env, "TOKEN=hush-hush") {
		t.Errorf("the environment is %v", env)
	}
	variables, err := p.Variables(t.Context())
	if want := []compose.Variable{{Name: "TAG", Default: "1"}, {Name: "TOKEN", Required: true}}; err != nil || !slices.Equal(variables, want) {
		t.Errorf("variables are %+v, %v", variables, err)
	}
}

// Two replicas may write data that the file shows to be shared, but never a database's.
func TestSharedData(t *testing.T) {
	p, err := load(t, `
services:
  web: {build: {dockerfile_inline: FROM scratch}, volumes: ["uploads:/srv/uploads"]}
  worker: {build: {dockerfile_inline: FROM scratch}, command: work, volumes: ["uploads:/srv/uploads"]}
  cloud: {image: cloud, volumes: ["own:/data"], deploy: {update_config: {order: start-first}}}
  wiki: {image: wiki, volumes: ["wiki:/data"]}
  wiki-backup: {image: backup, volumes: ["wiki:/wiki"]}
  metrics: {image: metrics, volumes: ["metrics:/data"], depends_on: {own-metrics: {condition: service_completed_successfully}}}
  own-metrics: {image: metrics, command: chown, volumes: ["metrics:/data"]}
  parts: {image: parts, volumes: ["parts:/data", "index:/index"]}
  more-parts: {image: parts, volumes: ["parts:/data"]}
  db: {image: "postgres:17", volumes: ["db:/var/lib/postgresql/data"]}
  psql: {image: "postgres:17", volumes: ["db:/var/lib/postgresql/data"]}
volumes: {uploads: , own: , wiki: , metrics: , parts: , index: , db: }
`)
	if err != nil {
		t.Fatal(err)
	}
	var free []string
	for _, s := range p.Deployment.Services {
		if s.Update.Order == "start-first" {
			free = append(free, s.Name)
		}
	}
	if want := []string{"cloud", "more-parts", "own-metrics", "web", "worker"}; !slices.Equal(free, want) {
		t.Errorf("%v start the next replica first, want %v", free, want)
	}
}

func TestVolumesInheritReplication(t *testing.T) {
	p, err := compose.Load(t.Context(), compose.Options{Files: []string{"-"}, Stdin: strings.NewReader(`
x-holdfast: {volumes: {replicas: 3}}
services:
  web: {image: nginx, volumes: ["plain:/a", "own:/b", "nfs:/c"]}
  local: {image: nginx, volumes: ["single:/a", "outside:/b", "logs:/c"]}
  each: {image: nginx, profiles: [inactive], deploy: {mode: global}, volumes: ["logs:/a"]}
  db: {image: "postgres:17", x-holdfast: {database: postgres}, volumes: ["pg:/var/lib/postgresql/data"]}
volumes:
  plain:
  logs:
  pg:
  own: {x-holdfast: {size: 1t, durability: preferred}}
  single: {x-holdfast: {replicas: 1}}
  outside: {external: true}
  nfs: {driver_opts: {type: nfs, device: "server:/d"}}
`)})
	if err != nil {
		t.Fatal(err)
	}
	got := map[string]holdfast.Replication{}
	for key, v := range p.Deployment.Volumes {
		if v.Replication != nil {
			got[key] = *v.Replication
		}
	}
	if want := (map[string]holdfast.Replication{
		"plain": {Replicas: 3, Size: holdfast.DefaultVolumeSize, Durability: holdfast.DurabilityRequired},
		"own":   {Replicas: 3, Size: 1 << 40, Durability: holdfast.DurabilityPreferred},
	}); !maps.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
