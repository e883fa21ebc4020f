package netlab

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"time"
)

// Result is the result of a CLI command.
type Result struct {
	Out, Err string
	Code     int
}

// commandTimeout only guards against hangs. It is long because a first up builds images from
// packages.
const commandTimeout = 20 * time.Minute

// Try runs the CLI in dir against the node's agent and returns the result.
func (n *Node) Try(dir string, args ...string) Result {
	n.T.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), commandTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, Binary(n.T), args...)
	cmd.Dir = dir
	if n.Inside {
		inside := n.Command("env", append([]string{"-C", dir, Binary(n.T)}, args...)...)
		cmd = exec.CommandContext(ctx, inside.Path, inside.Args[1:]...)
	}
	cmd.Env = append(append(os.Environ(), "HOLDFAST_SOCKET="+n.Socket(), "NO_COLOR=1"), n.Env...)
	var out, errs bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &errs
	err := cmd.Run()
	var exit *exec.ExitError
	if err != nil && !errors.As(err, &exit) {
		n.T.Fatalf("holdfast %s: %v", strings.Join(args, " "), err)
	}
	return Result{Out: out.String(), Err: errs.String(), Code: cmd.ProcessState.ExitCode()}
}

// Holdfast runs the CLI against the node's agent and returns its output; a failure fails the test.
func (n *Node) Holdfast(dir string, args ...string) string {
	n.T.Helper()
	r := n.Try(dir, args...)
	if r.Code != 0 {
		n.T.Fatalf("holdfast %s: exit %d\n%s%s", strings.Join(args, " "), r.Code, r.Out, r.Err)
	}
	return r.Out
}

// Explain returns an error whose text is the output of a CLI command. The command runs only when the text is needed, so a condition
// that Eventually polls does not start a process each time.
func (n *Node) Explain(args ...string) error {
	return lazyError(func() string {
		r := n.Try(n.Dir, args...)
		return fmt.Sprintf("holdfast %s:\n%s%s", strings.Join(args, " "), r.Out, r.Err)
	})
}

type lazyError func() string

func (e lazyError) Error() string { return e() }

var (
	buildOnce sync.Once
	built     string
	buildErr  error
)

// Binary returns the path of the holdfast binary: HOLDFAST_BIN if set, or one built once per test
// process.
func Binary(t TB) string {
	t.Helper()
	if named := os.Getenv("HOLDFAST_BIN"); named != "" {
		return named
	}
	buildOnce.Do(func() {
		dir, err := os.MkdirTemp("", "hfbin")
		if err != nil {
			buildErr = err
			return
		}
		built = filepath.Join(dir, "holdfast")
		cmd := exec.Command("go", "build", "-o", built, "github.com/holdfast/holdfast/cmd/holdfast")
		cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
		if out, err := cmd.CombinedOutput(); err != nil {
			buildErr = fmt.Errorf("build holdfast: %w: %s", err, out)
		}
	})
	if buildErr != nil {
		t.Fatal(buildErr)
	}
	return built
}

func cleanBinary() {
	if built != "" {
		os.RemoveAll(filepath.Dir(built)) //nolint:errcheck // best-effort cleanup
	}
}

// Repository is the root of the module, where the examples are.
func Repository(t TB) string {
	t.Helper()
	dir, err := exec.Command("go", "list", "-m", "-f", "{{.Dir}}", "github.com/holdfast/holdfast").Output()
	if err != nil {
		t.Fatalf("find the module: %v", err)
	}
	return strings.TrimSpace(string(dir))
}
