package e2e

import (
	"strings"
	"testing"
)

// TestDockerComposeScripts runs typical deploy and CI scripts with "docker compose" replaced by
// "holdfast".
func TestDockerComposeScripts(t *testing.T) {
	t.Parallel()
	a := app{started(t), t.TempDir()}
	a.write(serverApp(t, 2, `VERSION=one`, `    ports: ["18080:8080"]
  tests:
    x-holdfast:
      go: {dir: `+repository(t)+`, package: ./test/e2e/server}
    environment: [EXIT=7]
    restart: "no"
    profiles: [test]
    depends_on: [web]
`))
	for _, tt := range []struct{ args, want string }{
		{"-f compose.yaml --progress plain -p shop up -d --wait --wait-timeout 120 --quiet-pull --remove-orphans", ""},
		{"-f compose.yaml ps --services --filter status=running", "web\n"},
		{"ps --format {{.Service}}:{{.Health}}", "web:healthy\nweb:healthy\n"},
		{"port web 8080", "0.0.0.0:18080\n"},
		{"up -d --no-deps web", "Nothing to change.\n"},
		{"ls -q", "shop\n"},
	} {
		if got := a.run(strings.Fields(tt.args)...); tt.want != "" && got != tt.want {
			t.Errorf("holdfast %s printed %q, want %q", tt.args, got, tt.want)
		}
	}
	if r := a.Try(a.dir, "up", "--abort-on-container-exit", "--exit-code-from", "tests", "tests"); r.Code != 7 || !strings.HasPrefix(r.Out, "told to exit with 7\n") {
		t.Errorf("the tests end with %d, and print %q\n%s", r.Code, r.Out, r.Err)
	}
	if running := a.run("ps", "-q"); running != "" {
		t.Errorf("after the tests there run %q", running)
	}
	a.run("start", "--wait", "web")
	a.run("exec", "-d", "web.1", "/server", "get", "http://127.0.0.1:8080/slow?ms=60000")
	a.run("stop", "-t", "1")
	a.run("down", "--rmi", "local", "-v", "-t", "1")
	if images := a.run("image", "ls", "-q"); strings.Contains(images, "shop/web") {
		t.Errorf("left are %s", images)
	}
}
