// Package apparmor loads the default AppArmor profile for containers and checks which profiles the
// node's kernel has.
//
// May import only package holdfast and the standard library.
package apparmor

import (
	"bytes"
	"context"
	_ "embed"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Default is the profile for containers whose service does not specify one.
const Default = "holdfast-default"

//go:embed holdfast-default
var defaultText []byte

// Node gives access to a machine's AppArmor state.
type Node struct {
	Sys    string // sysfs mount point, with securityfs under it; default /sys
	Parser string // the program that loads profiles; default apparmor_parser
	Log    *slog.Logger

	mu     sync.Mutex
	loaded bool // this process has loaded Default
	warned bool
}

func (n *Node) sys(name string) string {
	if n.Sys == "" {
		return filepath.Join("/sys", name)
	}
	return filepath.Join(n.Sys, name)
}

// Enabled reports whether AppArmor is enabled in the kernel.
func (n *Node) Enabled() bool {
	text, err := os.ReadFile(n.sys("module/apparmor/parameters/enabled"))
	return err == nil && bytes.HasPrefix(text, []byte("Y"))
}

// Check verifies that a container can use profile. It returns ErrUnsupported if AppArmor is off and
// ErrInvalid if the profile is not loaded.
func (n *Node) Check(profile string) error {
	if !n.Enabled() {
		return holdfast.Errorf(holdfast.ErrUnsupported, "AppArmor profile %q: AppArmor is disabled on this node", profile)
	}
	has, err := n.has(profile)
	if err == nil && !has {
		err = holdfast.Errorf(holdfast.ErrInvalid, "AppArmor profile %q is not loaded on this node: load it with apparmor_parser -r FILE", profile)
	}
	return err
}

// has reports whether the kernel has a profile. It lists them as "name (mode)".
func (n *Node) has(profile string) (bool, error) {
	text, err := os.ReadFile(n.sys("kernel/security/apparmor/profiles"))
	if err != nil {
		return false, fmt.Errorf("list AppArmor profiles: %w", err)
	}
	return strings.Contains("\n"+string(text), "\n"+profile+" ("), nil
}

// Confine returns the profile for a container whose service does not specify one. That is Default,
// which it loads if necessary, or "" if AppArmor is off or loading fails. A load failure is only
// logged, once, since namespaces still isolate the container.
func (n *Node) Confine(ctx context.Context) string {
	if !n.Enabled() {
		return ""
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	err := n.load(ctx)
	if err == nil {
		n.warned = false
		return Default
	}
	if !n.warned {
		n.warned = true
		n.Log.Warn("containers run without an AppArmor profile", "err", err)
	}
	return ""
}

// load loads Default, unless this process already did and it is still loaded. Another build's
// profile may differ, and an administrator may unload it.
func (n *Node) load(ctx context.Context) error {
	if n.loaded {
		if has, err := n.has(Default); has || err != nil {
			return err
		}
	}
	parser := n.Parser
	if parser == "" {
		parser = "apparmor_parser"
	}
	cmd := exec.CommandContext(ctx, parser, "--replace", "--skip-cache")
	cmd.Stdin = bytes.NewReader(defaultText)
	out, err := cmd.CombinedOutput()
	if errors.Is(err, exec.ErrNotFound) || errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("%s is not installed: apt-get install apparmor", parser)
	}
	if err != nil {
		return fmt.Errorf("load AppArmor profile %s: %w: %s", Default, err, bytes.TrimSpace(out))
	}
	n.loaded = true
	return nil
}
