package rules

import (
	"encoding/json"
	"errors"
	"io"
	"os/exec"
	"slices"
	"strings"
	"testing"
)

const (
	module = "github.com/holdfast/holdfast"
	domain = module + "/pkg/holdfast"
)

// layers lists the module's components from the bottom up. A package may import only its own component and lower layers.
// Components of one layer communicate through the store or through a small interface that the caller declares.
var layers = []layer{
	{"domain types", []string{"pkg/holdfast"}},
	{"OS utilities and the public API client", []string{"internal/sys", "pkg/api"}},
	{"independent capabilities", []string{
		"internal/store", "internal/image", "internal/container", "internal/network", "internal/volume", "internal/validate",
		"internal/cluster", "internal/ownership", "internal/load", "internal/provision", "internal/database", "internal/agones", "internal/bundle",
	}},
	{"pure decisions", []string{"internal/plan"}},
	{"Compose loader", []string{"internal/compose"}},
	{"services", []string{"internal/control", "internal/agent", "internal/gateway", "internal/session", "internal/recovery", "internal/server", "internal/kube"}},
	{"cluster membership", []string{"internal/membership"}},
	{node, []string{
		"internal/agent/config", "internal/agent/datadir", "internal/agent/lease", "internal/agent/subprocess", "internal/cluster/clock",
		"internal/gateway/gatewayproc", "internal/gateway/ingress", "internal/image/manager", "internal/kube/kubepod", "internal/membership/peer",
		"internal/membership/sideport", "internal/recovery/disaster", "internal/session/sessionproc", "internal/store/stateview",
		"internal/volume/backup", "internal/volume/operations", "internal/volume/storage",
		"internal/doctor", "internal/drill", "internal/monitor", "internal/upgrade",
	}},
	{"wiring", []string{"internal/daemon"}},
	{"API clients", []string{"internal/bench", "internal/console", "internal/deploy"}},
	{"command line", []string{"internal/cli"}},
	{"programs and test harnesses", []string{"cmd", "test"}},
}

// node is the layer that runs capabilities on a node. Its components may import each other.
const node = "node"

type layer struct {
	name       string
	components []string
}

// leaves may import nothing but the standard library and the packages named.
var leaves = map[string][]string{
	"pkg/holdfast":                       {},
	"internal/network/ipam":              {},
	"internal/container/native/initproc": {"golang.org/x/sys/unix"},
	"internal/container/logs":            {},
}

type pkg struct {
	ImportPath string
	Imports    []string
	Deps       []string
	Standard   bool
}

func packages(t *testing.T) []pkg {
	t.Helper()
	out, err := exec.Command("go", "list", "-deps", "-json=ImportPath,Imports,Deps,Standard", module+"/...").Output()
	if err != nil {
		t.Fatalf("go list: %v", err)
	}
	var all []pkg
	for dec := json.NewDecoder(strings.NewReader(string(out))); ; {
		var p pkg
		if err := dec.Decode(&p); errors.Is(err, io.EOF) {
			return all
		} else if err != nil {
			t.Fatal(err)
		}
		if strings.HasPrefix(p.ImportPath, module+"/") {
			all = append(all, p)
		}
	}
}

// component returns the deepest folder of a package's path that layers lists. Failing that, it returns the top-level folder, or the
// one below internal or pkg.
func component(path string) string {
	parts := strings.Split(strings.TrimPrefix(path, module+"/"), "/")
	for len(parts) > 2 && layerOf(strings.Join(parts, "/")) < 0 {
		parts = parts[:len(parts)-1]
	}
	if parts[0] != "internal" && parts[0] != "pkg" {
		return parts[0]
	}
	return strings.Join(parts, "/")
}

// layerOf returns the index of a component's layer, or -1.
func layerOf(component string) int {
	return slices.IndexFunc(layers, func(l layer) bool { return slices.Contains(l.components, component) })
}

func mayImport(importer, imported string) bool {
	from, to := component(importer), component(imported)
	return from == to || layerOf(to) < layerOf(from) || layerOf(to) == layerOf(from) && layers[layerOf(from)].name == node
}

// find returns a package by its path in the module. A rule about a package that has moved must fail, not pass.
func find(t *testing.T, all []pkg, path string) pkg {
	t.Helper()
	i := slices.IndexFunc(all, func(p pkg) bool { return p.ImportPath == module+"/"+path })
	if i < 0 {
		t.Fatalf("there is no package %s: update this rule", path)
	}
	return all[i]
}

func TestImportsPointDown(t *testing.T) {
	for _, bad := range [][2]string{
		{"internal/store/etcd", "internal/plan"},
		{"internal/agent", "internal/gateway/route"},
		{"internal/volume/block", "internal/volume/storage"},
		{"pkg/api", "internal/sys/pause"},
		{"internal/cli", "test/netlab"},
	} {
		if mayImport(module+"/"+bad[0], module+"/"+bad[1]) {
			t.Errorf("the rule lets %s import %s", bad[0], bad[1])
		}
	}
	for _, p := range packages(t) {
		from := component(p.ImportPath)
		if layerOf(from) < 0 {
			t.Errorf("%s is in no layer: add %s to layers, and to ARCHITECTURE.md", p.ImportPath, from)
			continue
		}
		for _, path := range p.Imports {
			if strings.HasPrefix(path, module+"/") && !mayImport(p.ImportPath, path) {
				t.Errorf("%s imports %s, which is not below its layer (%s)", p.ImportPath, path, layers[layerOf(from)].name)
			}
		}
	}
}

func TestLeavesStayLeaves(t *testing.T) {
	all := packages(t)
	for name, permitted := range leaves {
		for _, path := range find(t, all, name).Imports {
			if first, _, _ := strings.Cut(path, "/"); strings.Contains(first, ".") && !slices.Contains(permitted, path) {
				t.Errorf("%s imports %s; it is a leaf so that its importers stay small", name, path)
			}
		}
	}
}

// The supervisor is the parent of every container and must stay small.
func TestTheSupervisorStaysSmall(t *testing.T) {
	for _, dep := range find(t, packages(t), "internal/container/supervisor").Deps {
		for _, heavy := range []string{"google.golang.org/grpc", "go.etcd.io/", "net/http"} {
			if strings.HasPrefix(dep, heavy) {
				t.Errorf("the supervisor depends on %s", dep)
			}
		}
	}
}

// The clientset and the informers link every API group, which would double the binary.
func TestOnlyTheSmallPartOfClientGoIsLinked(t *testing.T) {
	for _, dep := range find(t, packages(t), "cmd/holdfast").Deps {
		if dep == "k8s.io/client-go/kubernetes" || strings.HasPrefix(dep, "k8s.io/client-go/informers") || strings.HasPrefix(dep, "sigs.k8s.io/controller-runtime") {
			t.Errorf("the binary links %s", dep)
		}
	}
}
