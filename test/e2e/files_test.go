package e2e

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/test/netlab"
)

// The deployer of one app works on a laptop. External secrets and project files reach a worker and a node that joins later.
// A rollback restores them after the files and the node that received them are gone.
func TestSecretsAndProjectFilesReachEveryNode(t *testing.T) {
	t.Parallel()
	s := netlab.Cluster(t, 4)
	first, second, third := s.Nodes[0], s.Nodes[1], s.Nodes[2]
	l, dir := laptop{s.Nodes[3], t.TempDir()}, t.TempDir()
	first.StartAgent()
	second.StartAgent(joinFlags(t, first)...)
	l.join(first, "dan", "--role", "deployer", "--app", "shop")
	l.ok(dir, "context", "use", "dan")
	a := app{second, dir}
	a.write(strings.NewReplacer("replicas: 1", "mode: global", "parallelism: 1", "parallelism: 0").Replace(serverApp(t, 1, "", `    volumes: ["./app.conf:/etc/app.conf:ro", "./site:/srv:ro"]
    secrets: [token]
    configs: [motd]
secrets: {token: {external: true, name: shop_token}}
configs: {motd: {external: true, name: shop_motd}}
`)))
	write := func(name, text string) {
		t.Helper()
		if err := errors.Join(os.MkdirAll(filepath.Join(dir, "site"), 0o755), os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644)); err != nil {
			t.Fatal(err)
		}
	}
	edit := func(verb, version string) {
		t.Helper()
		write("app.conf", version)
		write("site/index.html", version)
		l.ok(dir, "secret", verb, "--config", "shop_motd", "app.conf")
		cmd := l.command(dir, "secret", verb, "shop_token")
		cmd.Stdin = strings.NewReader(version)
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("secret %s: %v: %s", verb, err, out)
		}
	}
	via := first // the context predates the other members
	try := func(args ...string) (out, errs string, code int) {
		return l.try(dir, append([]string{"--node", fmt.Sprintf("%s:7443", via.Address())}, args...)...)
	}
	says := func(want string, fails bool, args ...string) {
		t.Helper()
		if out, errs, code := try(args...); (code != 0) != fails || !strings.Contains(out+errs, want) {
			t.Errorf("holdfast %v: exit %d, want %q in\n%s%s", args, code, want, out, errs)
		}
	}
	expect := func(nodes int, version string) {
		t.Helper()
		a.Eventually(2*time.Minute, "every node has version "+version, func() error {
			ready := a.ready("web")
			if len(ready) != nodes {
				return fmt.Errorf("%d replicas are ready", len(ready))
			}
			for _, r := range ready {
				out, errs, _ := try("exec", r.ID, "/server", "read", "/etc/app.conf,/srv/index.html,/run/secrets/token,/motd")
				if out != strings.Repeat(version, 4) {
					return fmt.Errorf("%s reads %q: %s", r.ID, out, errs)
				}
			}
			return nil
		})
	}

	write("site/large", fmt.Sprint(rand.Perm(100_000))) // so the directory travels in an image
	says("holdfast secret create shop_token", true, "up")
	edit("create", "one")
	private := filepath.Join(dir, "app.conf") // to the container's user
	if err := errors.Join(os.Chmod(private, 0o600), os.Chown(private, 65532, 65532)); err != nil {
		t.Fatal(err)
	}
	l.ok(dir, "up")
	expect(2, "one")
	third.StartAgent(joinFlags(t, first)...)
	expectMembers(t, second, 3)
	expect(3, "one")
	via = second
	says("Nothing would change", false, "up", "--dry-run")
	says("in use by shop/web", true, "secret", "rm", "shop_token")

	edit("update", "two")
	says("shop/web (outdated)", false, "secret", "ls")
	l.ok(dir, "up")
	expect(3, "two")

	if err := errors.Join(os.RemoveAll(filepath.Join(dir, "site")), os.Remove(filepath.Join(dir, "app.conf"))); err != nil {
		t.Fatal(err)
	}
	first.PowerOff()
	a.Eventually(2*time.Minute, "the node is dead", func() error { return a.counts("web", 2) })
	says("mount /srv reverts", false, "rollback", "web")
	expect(2, "one")
}
