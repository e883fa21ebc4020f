package rules

import (
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
)

// nodeOnly lists packages that do not compile outside Linux, although no build constraint says so.
var nodeOnly = []string{
	"internal/agent", "internal/container", "internal/daemon", "internal/gateway", "internal/image/erofs", "internal/image/plain",
	"internal/image/rootfs", "internal/network", "internal/store/etcd", "internal/sys/epoll", "internal/sys/handover",
	"internal/sys/logfile", "internal/volume",
}

// On macOS and Windows the binary is a client. This test reads its import graph and compiles nothing.
func TestTheClientImportsOnlyPortablePackages(t *testing.T) {
	const format = `{{.ImportPath}}|{{join .Imports " "}}|{{with .Error}}{{printf "%q" .Err}}{{end}}`
	for _, platform := range []string{"darwin/arm64", "windows/amd64"} {
		goos, goarch, _ := strings.Cut(platform, "/")
		cmd := exec.Command("go", "list", "-e", "-deps", "-f", format, module+"/cmd/holdfast")
		cmd.Env = append(os.Environ(), "GOOS="+goos, "GOARCH="+goarch, "CGO_ENABLED=0")
		out, err := cmd.Output()
		if err != nil {
			t.Fatalf("%s: go list: %v", platform, err)
		}
		for line := range strings.Lines(string(out)) {
			fields := strings.SplitN(strings.TrimSpace(line), "|", 3)
			path, imports, problem := fields[0], strings.Fields(fields[1]), fields[2]
			if problem != "" { // such as "build constraints exclude all Go files"
				t.Errorf("%s: the client imports %s: %s", platform, path, problem)
			}
			if !strings.HasPrefix(path, module) {
				continue
			}
			for _, imported := range imports {
				if slices.Contains(nodeOnly, strings.TrimPrefix(imported, module+"/")) || goos == "windows" && imported == "golang.org/x/sys/unix" {
					t.Errorf("%s: %s imports %s: move that code to a _linux.go file", platform, path, imported)
				}
			}
		}
	}
}
