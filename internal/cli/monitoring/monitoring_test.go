package monitoring

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/test/testenv"
)

var user = &cluster.Context{Key: "new", Nodes: map[string]string{"a": "10.0.0.1:7443", "b": "[fd00::2]:7443"}}

func put(t *testing.T, dir, name, text string) string {
	path := filepath.Join(dir, name)
	if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
	return path
}

func TestWriteReplacesOnlyTheCredential(t *testing.T) {
	dir := t.TempDir()
	edited, key := put(t, dir, ConfigFile, "edited"), put(t, dir, "holdfast.key", "former")
	if _, kept, err := Write(dir, user); err != nil || !slices.Equal(kept, []string{edited}) {
		t.Fatalf("kept %v: %v", kept, err)
	}
	if info, err := os.Stat(key); err != nil || info.Mode() != 0o600 || info.Size() != int64(len(user.Key)) {
		t.Errorf("the key is %+v: %v", info, err)
	}
}

func TestWithPromtool(t *testing.T) {
	promtool, dir := testenv.Program(t, "promtool"), t.TempDir()
	if _, _, err := Write(dir, user); err != nil || !json.Valid([]byte(dashboard)) {
		t.Fatalf("the files are not written, or the dashboard is not JSON: %v", err)
	}
	queries := "groups:\n- name: dashboard\n  rules:\n"
	for _, expr := range regexp.MustCompile(`"expr": "(\\.|[^"])*"`).FindAllString(dashboard, -1) {
		queries += "  - {record: query, " + strings.ReplaceAll(expr, "$__rate_interval", "1m") + "}\n"
	}
	for _, args := range [][]string{
		{"check", "config", filepath.Join(dir, ConfigFile)},
		{"check", "rules", "--lint=none", put(t, dir, "queries.yml", queries)},
		{"test", "rules", "testdata/rules_test.yml"},
	} {
		if out, err := exec.Command(promtool, args...).CombinedOutput(); err != nil {
			t.Errorf("promtool %v: %v\n%s", args, err, out)
		}
	}
}
