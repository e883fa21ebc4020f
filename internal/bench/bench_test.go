package bench

import (
	"encoding/json"
	"errors"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/compose"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func deployment(t *testing.T, file string) holdfast.Deployment {
	t.Helper()
	p, err := compose.Load(t.Context(), compose.Options{ProjectName: "shop", ProjectDir: t.TempDir(), Files: []string{"-"}, Stdin: strings.NewReader(file)})
	if err != nil {
		t.Fatal(err)
	}
	return p.Deployment
}

func TestScratchSharesNothing(t *testing.T) {
	const file = `
services:
  db:
    image: postgres:17
    volumes: ["live:/var/lib/postgresql/data"]
    networks: [live]
    x-holdfast: {database: postgres, kind: stateful}
    deploy: {replicas: 3}
  web:
    image: web
    ports: ["8080:80"]
    networks: [live]
    volumes: ["/srv/code:/code", "/srv/live:/data", "/srv/live-sockets:/var/run/postgresql:ro"]
    x-holdfast:
      kind: stateless
      route: {host: live.example, port: 80}
      sessions: {store: "redis://live.example"}
networks: {live: {external: true}}
volumes: {live: {}}
`
	d, unchanged := deployment(t, file), deployment(t, file)
	d.Services[1].ImageVolumes, unchanged.Services[1].ImageVolumes = []string{"/data"}, []string{"/data"}
	out, err := scratch(d, newScratchName(), "n1", false)
	if err != nil || !scratchName.MatchString(out.Name) || !reflect.DeepEqual(d, unchanged) {
		t.Fatalf("scratch app %s: %v; the original is now %+v", out.Name, err, d)
	}
	text, _ := json.Marshal(out.Services)
	for _, shared := range []string{"live", "shop", "8080", `"database"`} {
		if strings.Contains(string(text), shared) {
			t.Errorf("the copy mentions %s: %s", shared, text)
		}
	}
	if len(out.Volumes) > 0 || len(out.Networks) != 1 || !out.Networks["default"].Internal {
		t.Errorf("the copy has volumes %v and networks %v", out.Volumes, out.Networks)
	}
	if code := out.Services[1].Mounts[0]; code.Source != "/srv/code" || !code.ReadOnly {
		t.Errorf("the code is mounted as %+v", code)
	}
}

func TestScratchRefusesAccessToTheNode(t *testing.T) {
	for keys, refused := range map[string]bool{
		"privileged: true": true, "network_mode: host": true, "pid: host": true, "volumes: ['/run/postgresql:/s:ro']": true,
		"volumes: ['/srv/db.sock:/s']": true, "volumes: ['/etc/localtime:/etc/localtime:ro']": false,
	} {
		_, err := scratch(deployment(t, "services: {web: {image: web, "+keys+"}}"), "copy", "n1", false)
		if errors.Is(err, holdfast.ErrUnsupported) != refused {
			t.Errorf("%s: got %v", keys, err)
		}
	}
}

func TestPortOf(t *testing.T) {
	for keys, want := range map[string]uint16{
		"image: web": 0, "image: web, ports: ['53:53/udp', '80:8080']": 8080, "image: web, expose: [81]": 81,
		"image: postgres": 5432, "image: postgres, command: psql": 0,
	} {
		if got := portOf(&deployment(t, "services: {s: {"+keys+"}}").Services[0]); got != want {
			t.Errorf("%s: got %d, want %d", keys, got, want)
		}
	}
}

func TestChooseNode(t *testing.T) {
	nodes := []api.NodeView{
		{Node: holdfast.Node{Name: "plain"}},
		{Node: holdfast.Node{Name: "slow", VM: holdfast.Emulation}},
		{Node: holdfast.Node{Name: "drained", VM: holdfast.KVM}, Status: holdfast.NodeStatus{Drained: true}},
		{Node: holdfast.Node{Name: "fast", VM: holdfast.KVM}},
	}
	for name, want := range map[string]string{"": "fast", "slow": "slow", "plain": "", "drained": ""} {
		n, err := ChooseNode(nodes, name)
		if n.Name != want || want == "" && !strings.Contains(err.Error(), "holdfast node vm setup") {
			t.Errorf("%q: got %q, %v; want %q", name, n.Name, err, want)
		}
	}
}

func TestNoSpeedRatioUnderEmulation(t *testing.T) {
	opt, s := Options{Service: "<web>", Path: "/"}, samples{}
	all := opt.metrics()
	for _, m := range all {
		s[series{m.ID, holdfast.IsolationContainer}], s[series{m.ID, holdfast.IsolationVM}] = []float64{9, 1, 2}, []float64{14, 63, 7}
	}
	const sizes = 4
	for accelerator, ratios := range map[holdfast.Accelerator]int{holdfast.KVM: len(all), holdfast.Emulation: sizes} {
		r := newReport(opt, holdfast.Node{VM: accelerator}, "web", s, time.Time{})
		var out strings.Builder
		if err := errors.Join(r.WriteHTML(&out), json.NewEncoder(&out).Encode(r)); err != nil {
			t.Fatal(err)
		}
		for text, want := range map[string]int{
			"7×": ratios, `"ratio":7`: ratios, `class="bar VM"`: ratios, "(" + string(accelerator) + ")": len(all), `"value":14,`: len(all) - 1, "<web>": 0,
		} {
			if got := strings.Count(out.String(), text); got != want {
				t.Errorf("%s: %s appears %d times, want %d", accelerator, text, got, want)
			}
		}
		if strings.Contains(out.String(), "overstate") != (accelerator == holdfast.Emulation) {
			t.Errorf("%s: the caveat is %q", accelerator, r.Caveat)
		}
	}
}

func TestAVMIsNotRunAsAContainerWithoutConsent(t *testing.T) {
	d := deployment(t, "services: {web: {image: web, x-holdfast: {isolation: vm}}}")
	if _, err := Isolation(t.Context(), nil, d, holdfast.Node{}, Options{Service: "web"}, nil); !errors.Is(err, holdfast.ErrInvalid) {
		t.Errorf("the measured service: %v", err)
	}
	if out, err := scratch(d, newScratchName(), "n1", false); err != nil || out.Services[0].Isolation != holdfast.IsolationVM {
		t.Errorf("a dependency: %+v, %v", out, err)
	}
}
