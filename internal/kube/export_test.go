package kube

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/api/resource"

	"github.com/holdfast/holdfast/internal/compose"
	"github.com/holdfast/holdfast/internal/kube/render"
)

var rewrite = flag.Bool("rewrite", false, "write the expected files anew")

// export returns the findings and the manifests of the project in dir.
func export(t *testing.T, dir string, skipUnsupported bool) string {
	t.Helper()
	t.Chdir(dir)
	p, err := compose.Load(t.Context(), compose.Options{Files: []string{"compose.yaml"}})
	if err != nil {
		t.Fatal(err)
	}
	exported, err := Export(t.Context(), p, ExportOptions{
		Options: render.Options{
			Gateway: "infra/public", VolumeSize: resource.MustParse("1Gi"), BusyBoxImage: render.DefaultBusyBoxImage, KubectlImage: render.DefaultKubectlImage,
		},
		ImageOptions: ImageOptions{Offline: true}, SkipUnsupported: skipUnsupported,
	})
	if err != nil {
		return err.Error() + "\n"
	}
	var out strings.Builder
	for _, n := range exported.Warnings {
		fmt.Fprintln(&out, "# warning:", n)
	}
	for _, n := range exported.Notes {
		fmt.Fprintln(&out, "# note:", n)
	}
	return out.String() + string(exported.Manifests)
}

func TestExport(t *testing.T) {
	for name, skipUnsupported := range map[string]bool{"small": false, "everything": true, "refused": false} {
		t.Run(name, func(t *testing.T) {
			expected, _ := filepath.Abs(filepath.Join("testdata", name+".txt"))
			dir := t.TempDir() // with the usual permissions, whatever the checkout has
			if err := os.CopyFS(dir, os.DirFS(filepath.Join("testdata", name))); err != nil {
				t.Fatal(err)
			}
			os.Chmod(filepath.Join(dir, "conf/app.ini"), 0o644)
			got := export(t, dir, skipUnsupported)
			if *rewrite {
				os.WriteFile(expected, []byte(got), 0o644)
			}
			if want, err := os.ReadFile(expected); got != string(want) {
				t.Errorf("it differs from %s (%v); see git diff after -rewrite:\n%s", expected, err, got)
			}
		})
	}
}

// A project's private files go into a Secret, and files outside it into nothing.
func TestProjectFilesStayPrivate(t *testing.T) {
	dir := t.TempDir()
	for name, content := range map[string]string{
		"outside": "not the project's", "app/tls/key": "private", "app/compose.yaml": "services: {web: {image: web, volumes: ['./tls:/tls:ro']}}",
	} {
		os.MkdirAll(filepath.Dir(filepath.Join(dir, name)), 0o755)
		os.WriteFile(filepath.Join(dir, name), []byte(content), 0o600)
	}
	if got := export(t, filepath.Join(dir, "app"), false); !strings.Contains(got, "kind: Secret") || strings.Contains(got, "kind: ConfigMap") {
		t.Errorf("a file of mode 0600:\n%s", got)
	}
	if err := os.Symlink("../../outside", filepath.Join(dir, "app/tls/link")); err != nil {
		t.Fatal(err)
	}
	if got := export(t, filepath.Join(dir, "app"), true); !strings.Contains(got, "tls/link is not a regular file in the project") {
		t.Errorf("a link out of the project:\n%s", got)
	}
}

func TestTheOutputIsNotMounted(t *testing.T) {
	dir := t.TempDir()
	t.Chdir(dir)
	os.WriteFile("compose.yaml", []byte("services: {web: {image: web, volumes: ['.:/site:ro']}}"), 0o644)
	p, err := compose.Load(t.Context(), compose.Options{Files: []string{"compose.yaml"}})
	if err != nil {
		t.Fatal(err)
	}
	for output, refused := range map[string]bool{filepath.Join(dir, "app.yaml"): true, filepath.Join(dir, "../app.yaml"): false, "": false} {
		_, err := Export(t.Context(), p, ExportOptions{ImageOptions: ImageOptions{Offline: true}, Output: output})
		if (err != nil) != refused {
			t.Errorf("output %q: %v", output, err)
		}
	}
}

// A health check that fails while a database runs its init scripts must not kill it.
func TestNoHealthcheckKillsAStatefulService(t *testing.T) {
	dir := t.TempDir()
	os.WriteFile(filepath.Join(dir, "compose.yaml"), []byte("{services: {db: {image: postgres, volumes: ['data:/data'], healthcheck: {test: pg_isready}}}, volumes: {data: }}"), 0o644)
	if got := export(t, dir, false); strings.Contains(got, "livenessProbe") || !strings.Contains(got, "readinessProbe") || !strings.Contains(got, "failureThreshold: 2147483647") {
		t.Error(got)
	}
}

func TestVMsHaveARuntimeClass(t *testing.T) {
	dir := t.TempDir()
	os.WriteFile(filepath.Join(dir, "compose.yaml"), []byte("services: {plain: {image: web}, guest: {image: web, x-holdfast: {isolation: vm}}}"), 0o644)
	if got := export(t, dir, true); strings.Count(got, "runtimeClassName: kata") != 1 {
		t.Error(got)
	}
}
