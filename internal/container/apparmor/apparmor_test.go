package apparmor

import (
	"errors"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/testenv"
)

// machine returns a fake node whose kernel has the profile "mine". Its parser adds loaded profiles
// to the kernel's list.
func machine(t *testing.T, enabled string) (n *Node, log *strings.Builder) {
	t.Helper()
	log = &strings.Builder{}
	n = &Node{Sys: t.TempDir(), Log: slog.New(slog.NewTextHandler(log, nil))}
	n.Parser = filepath.Join(n.Sys, "parser")
	for name, text := range map[string]string{
		"module/apparmor/parameters/enabled": enabled + "\n",
		"kernel/security/apparmor/profiles":  "/usr/sbin/mine-too (complain)\nmine (enforce)\n",
		"parser":                             "#!/bin/sh\necho load >>" + n.Sys + "/calls\nsed -n 's/^profile \\([^ ]*\\) .*/\\1 (enforce)/p' >>" + n.profiles() + "\n",
	} {
		file := filepath.Join(n.Sys, name)
		if err := errors.Join(os.MkdirAll(filepath.Dir(file), 0o755), os.WriteFile(file, []byte(text), 0o755)); err != nil {
			t.Fatal(err)
		}
	}
	return n, log
}

func (n *Node) profiles() string { return n.sys("kernel/security/apparmor/profiles") }

func TestConfine(t *testing.T) {
	n, log := machine(t, "Y")
	for range 2 {
		if got := n.Confine(t.Context()); got != Default {
			t.Errorf("a container gets profile %q", got)
		}
	}
	if err := n.Check(Default); err != nil {
		t.Error(err)
	}
	if err := os.WriteFile(n.profiles(), nil, 0o644); err != nil { // as aa-remove-unknown does
		t.Fatal(err)
	}
	if got := n.Confine(t.Context()); got != Default {
		t.Errorf("once it was removed a container gets profile %q", got)
	}
	if calls, _ := os.ReadFile(n.sys("calls")); string(calls) != "load\nload\n" || log.Len() > 0 {
		t.Errorf("the parser was called so: %q; log: %s", calls, log)
	}
}

func TestConfineWithoutParser(t *testing.T) {
	n, log := machine(t, "Y")
	n.Parser = "no-such-parser"
	for range 2 {
		if got := n.Confine(t.Context()); got != "" {
			t.Errorf("a container gets profile %q", got)
		}
	}
	if got := log.String(); strings.Count(got, "\n") != 1 || !strings.Contains(got, "apt-get install apparmor") {
		t.Errorf("the log says %q", got)
	}
}

func TestConfineWhenDisabled(t *testing.T) {
	n, log := machine(t, "N")
	if got := n.Confine(t.Context()); got != "" || log.Len() > 0 {
		t.Errorf("a container gets profile %q; log: %s", got, log)
	}
	if err := n.Check("mine"); !errors.Is(err, holdfast.ErrUnsupported) {
		t.Errorf("a profile of the user's: %v", err)
	}
}

func TestCheck(t *testing.T) {
	n, _ := machine(t, "Y")
	if err := n.Check("mine"); err != nil {
		t.Error(err)
	}
	for _, name := range []string{"min", "ine", "mine-too", "nothing"} {
		if err := n.Check(name); !errors.Is(err, holdfast.ErrInvalid) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// TestProfile checks the profile with the real parser. It does not need AppArmor in the kernel.
func TestProfile(t *testing.T) {
	testenv.Program(t, "apparmor_parser")
	cmd := exec.Command("apparmor_parser", "--skip-kernel-load", "--skip-cache", "--names")
	cmd.Stdin = strings.NewReader(string(defaultText))
	out, err := cmd.Output()
	if err != nil || strings.TrimSpace(string(out)) != Default {
		t.Fatalf("make setup-test installs apparmor_parser; it says %q, %v", out, err)
	}
	cmd = exec.Command("apparmor_parser", "--skip-kernel-load", "--skip-cache")
	cmd.Stdin = strings.NewReader(string(defaultText))
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("the profile does not compile: %v: %s", err, out)
	}
}
