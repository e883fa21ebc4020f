package cli

import (
	"context"
	"os"
	"strings"
	"testing"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/compose"
	"github.com/holdfast/holdfast/internal/deploy"
	"github.com/holdfast/holdfast/internal/server/servertest"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func TestClientWithoutAContext(t *testing.T) {
	r := newRig(t)
	r.env.OS, r.project = "darwin", arcade("nginx:1.27")
	clear(r.vars)
	for _, args := range []string{"agent", "agent install", "agent stop", "agent uninstall --purge", "doctor", "gateway", "session-store", "trust", "node doctor", "node vm setup", "route trust", "up", "ps"} {
		got := r.run(strings.Fields(args)...)
		if got.code != command.ExitUnsupported || !strings.Contains(got.errout, "needs Linux") || !strings.Contains(got.errout, "holdfast context add") {
			t.Errorf("%s: exit code %d\n%s", args, got.code, got.errout)
		}
	}
	if out := r.ok("version"); !strings.Contains(out, "no cluster is selected") {
		t.Errorf("version printed %q", out)
	}
}

func TestUpgradeIsRefusedOnKubernetes(t *testing.T) {
	r := remoteRig(t)
	r.ok("cluster", "user", "add", "ada", "--role", "admin")
	text, err := os.ReadFile("ada.context")
	if err != nil {
		t.Fatal(err)
	}
	saved, err := cluster.ParseContext(text)
	if err != nil {
		t.Fatal(err)
	}
	saved.Kubernetes = &cluster.Kubernetes{Kubeconfig: "absent", Namespace: "holdfast"}
	contexts, err := (&command.CLI{Env: r.env}).Contexts()
	if err != nil {
		t.Fatal(err)
	}
	if err := contexts.Write("kube", saved); err != nil {
		t.Fatal(err)
	}
	for _, args := range []string{"cluster upgrade", "upgrade"} {
		got := r.run(strings.Fields(args + " --context kube")...)
		if got.code != command.ExitUnsupported || !strings.Contains(got.errout, "run holdfast kube install") {
			t.Errorf("%s: exit code %d\n%s", args, got.code, got.errout)
		}
	}
}

func TestClientStartsNoAgent(t *testing.T) {
	r := newRig(t) // its Spawn is nil
	r.env.OS, r.project = "darwin", arcade("nginx:1.27")
	r.vars["HOLDFAST_SOCKET"] = "api.sock"
	if got := r.run("up"); got.code != command.ExitUnavailable || strings.Contains(got.errout, "starts one") {
		t.Errorf("exit code %d\n%s", got.code, got.errout)
	}
}

func TestClientBuildsForTheClustersArchitecture(t *testing.T) {
	r := newRig(t)
	r.env.OS, r.project = "darwin", arcade("nginx:1.27")
	r.agent.Put(t, &holdfast.Node{ID: "n1", Name: "one", Arch: "riscv64", Started: servertest.Epoch, Seen: servertest.Epoch})
	var platform, arch string
	load, build := r.env.Load, r.env.Build
	r.env.Load = func(ctx context.Context, opt compose.Options) (*compose.Project, error) {
		platform = opt.Platform()
		return load(ctx, opt)
	}
	r.env.Build = func(ctx context.Context, src holdfast.ImageSource, b deploy.BuildOptions) (deploy.Built, error) {
		arch = b.Arch
		return build(ctx, src, b)
	}
	r.ok("build")
	if platform != "linux/riscv64" || arch != "riscv64" {
		t.Errorf("loaded for %q and built for %q", platform, arch)
	}
}
