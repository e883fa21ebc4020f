package render

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"unicode/utf8"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/util/validation"
	kubeyaml "sigs.k8s.io/yaml"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// ignored lists the fields that the translation neither uses nor reports, with the reason.
var ignored = map[string]string{
	"Spec.KindReason": "an explanation", "Spec.OneOff": "is not in Compose files",
	"Spec.ContainerName": "is also an alias", "Security.UserNS": "pods have no user namespace by default",
	"Spec.Rollback": "the guide: no automatic rollback", "Update.Monitor": "the same", "Update.FailureAction": "the same", "Update.MaxFailureRatio": "the same",
	"Restart.MaxDelay": "the guide: the kubelet's backoff", "Restart.Window": "the same",
	"Resources.PIDs": "the guide: a setting of the node", "Logging.MaxBytes": "the same", "Logging.MaxFiles": "the same",
	"Mount.Recursive": "Kubernetes includes submounts", "Mount.CreateHost": "hostPath creates it",
	"Attachment.Priority": "a pod has one interface", "Port.Last": "First is used",
	"Dependency.Optional": "the loader drops missing dependencies",
	"Spec.Architectures":  "is not in Compose files",
}

// A new setting must be translated, reported or listed in ignored. The test only sees that the code names a field.
func TestNoSettingIsForgotten(t *testing.T) {
	named := map[string]bool{}
	files, _ := filepath.Glob("*.go")
	for _, file := range files {
		parsed, err := parser.ParseFile(token.NewFileSet(), file, nil, 0)
		if err != nil {
			t.Fatal(err)
		}
		ast.Inspect(parsed, func(n ast.Node) bool {
			if selector, ok := n.(*ast.SelectorExpr); ok && !strings.HasSuffix(file, "_test.go") {
				named[selector.Sel.Name] = true
			}
			return true
		})
	}
	for _, v := range []any{
		holdfast.Spec{}, holdfast.Process{}, holdfast.Security{}, holdfast.Resources{}, holdfast.Mount{}, holdfast.FileMount{}, holdfast.Attachment{},
		holdfast.DNS{}, holdfast.Port{}, holdfast.Probe{}, holdfast.Hook{}, holdfast.Dependency{}, holdfast.Restart{}, holdfast.Update{},
		holdfast.Placement{}, holdfast.Logging{}, holdfast.Trigger{}, holdfast.Route{},
	} {
		for field := range reflect.TypeOf(v).Fields() {
			if name := reflect.TypeOf(v).Name() + "." + field.Name; !named[field.Name] && ignored[name] == "" {
				t.Errorf("%s is neither translated nor reported", name)
			}
		}
	}
}

// Kubernetes reads back every text, as a key, a value and a list item, and accepts every name.
func FuzzText(f *testing.F) {
	for _, text := range []string{
		"", "off", "N", "~", "1:30", "0o17", "1e3", "1_000", "10Gi", "2026-12-26", "a: b", "a #b", "a,b", "--for={.a}", "a?", "=", "<<", "-", "a ",
		"a\n", "a\n\n", " a\nb", "a\n b \n", "a\n\tb", "a\r\nb", "\u2028", "\u0085", "\ufeff", "My_DB", "9", strings.Repeat("long-", 60),
	} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if !utf8.ValidString(text) || text == "<<" {
			return
		}
		want := &corev1.Pod{TypeMeta: kind("v1", "Pod"), Spec: corev1.PodSpec{
			NodeSelector: map[string]string{text: text}, Containers: []corev1.Container{{Args: []string{text, "x"}}},
		}}
		written, err := YAML([]Object{want})
		got := new(corev1.Pod)
		if err == nil {
			err = kubeyaml.UnmarshalStrict(written, got)
		}
		if err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%q is read as %+v (%v) from\n%s", text, got.Spec, err, written)
		}
		for _, name := range []string{Label(text), versioned(text, 1), "volume-" + uniqueLabel(text)} {
			if problems := validation.IsDNS1035Label(name); len(problems) > 0 {
				t.Errorf("%q gives %q: %s", text, name, problems)
			}
		}
	})
}

func TestServicesThatShareVolumesShareOneNode(t *testing.T) {
	mounting := func(name string, volumes ...string) holdfast.Spec {
		spec := holdfast.Spec{Name: name, Kind: holdfast.Stateful, Mode: holdfast.Replicated, Replicas: 1}
		for _, v := range volumes {
			spec.Mounts = append(spec.Mounts, holdfast.Mount{Type: "volume", Source: v, Target: "/" + v})
		}
		return spec
	}
	in := Input{App: holdfast.Deployment{
		Name: "app", Volumes: map[string]holdfast.Volume{"x": {Name: "app_x"}, "y": {Name: "app_y"}, "z": {Name: "app_z"}},
		Services: []holdfast.Spec{mounting("a", "x"), mounting("b", "x", "y"), mounting("c", "y"), mounting("alone", "z")},
	}}
	for class, want := range map[string]string{"": "y y y ", "nfs": "   "} {
		in.SharedStorageClass = class
		objects, _ := Render(in)
		var groups []string
		for _, o := range objects {
			if set, ok := o.(*appsv1.StatefulSet); ok {
				groups = append(groups, set.Spec.Template.Labels[colocationLabel])
			}
		}
		if got := strings.Join(groups, " "); got != want {
			t.Errorf("shared class %q: groups %q, want %q", class, got, want)
		}
	}
}

func TestReplicatedVolumeSelectsItsClass(t *testing.T) {
	in := Input{App: holdfast.Deployment{
		Name: "app", Volumes: map[string]holdfast.Volume{"x": {Name: "app_x", Replication: &holdfast.Replication{Replicas: 3, Size: 2 << 30}}},
		Services: []holdfast.Spec{{Name: "a", Mode: holdfast.Replicated, Replicas: 2, Mounts: []holdfast.Mount{{Type: "volume", Source: "x", Target: "/x"}}}},
	}}
	if _, findings := Render(in); !strings.Contains(fmt.Sprint(findings), "--replicated-storage-class") {
		t.Errorf("without a class: %v", findings)
	}
	in.ReplicatedClass, in.SharedStorageClass = "longhorn", "nfs"
	objects, _ := Render(in)
	text, err := YAML(objects)
	for _, want := range []string{"storageClassName: longhorn", "ReadWriteOnce", "2Gi", colocationLabel} {
		if !strings.Contains(string(text), want) {
			t.Errorf("no %q in %s (%v)", want, text, err)
		}
	}
}
