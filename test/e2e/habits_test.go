package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"golang.org/x/tools/txtar"

	"github.com/holdfast/holdfast/test/netlab"
)

// TestDockerComposeCompatibility runs common Docker Compose workflows against a full agent. Each
// file in testdata/habits is a shell transcript followed by the files of an app:
//
//	$ command    must succeed and print the following lines in order; * matches any text in a line
//	~ command    the same, eventually
//	# comment
//
// The image "tools" is BusyBox, with /server and a setuid /rootid. $NAS is a directory on a file
// system without ID-mapped mounts.
func TestDockerComposeCompatibility(t *testing.T) {
	t.Parallel()
	files, err := filepath.Glob("testdata/habits/*.txt")
	if err != nil || len(files) == 0 {
		t.Fatal(files, err)
	}
	tools := toolsImage(t)
	for _, file := range files {
		t.Run(strings.TrimSuffix(filepath.Base(file), ".txt"), func(t *testing.T) {
			t.Parallel()
			archive, err := txtar.ParseFile(file)
			if err != nil {
				t.Fatal(err)
			}
			n := netlab.New(t, "one")
			n.PlainMemory()
			outside(t, n, "127.0.0.53", "192.0.2.1")
			n.StartAgent()
			a := app{n, filepath.Join(t.TempDir(), "shop")}
			folder, err := txtar.FS(archive)
			if err == nil {
				err = os.CopyFS(a.dir, folder)
			}
			if err != nil {
				t.Fatal(err)
			}
			a.run("image", "import", tools, "tools")
			a.play(string(archive.Comment))
		})
	}
}

// toolsImage returns the archive of a root file system.
func toolsImage(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	out, err := exec.Command("sh", "-euc", `mkdir -p "$0/root"; CGO_ENABLED=0 go build -o "$0/root/server" ./server
		cd "$0/root"; mkdir bin etc tmp; chmod 1777 tmp; cp /bin/busybox bin; chroot . /bin/busybox --install -s /bin
		printf 'root:x:0:0::/:/bin/sh\napp:x:1000:1000::/:/bin/sh\n' >etc/passwd; printf 'root:x:0:\napp:x:1000:\n' >etc/group
		echo 'int main() { printf("euid %d\\n", geteuid()); }' | gcc -static -include stdio.h -include unistd.h -xc -o rootid -; chmod 4755 rootid
		tar cf ../tools.tar .`, dir).CombinedOutput()
	if err != nil {
		t.Fatalf("make the image: %v: %s", err, out)
	}
	return filepath.Join(dir, "tools.tar")
}

// exchange is a command of a transcript: its prompt, its text, and the lines below it.
var exchange = regexp.MustCompile(`(?m)^([$~]) (.*)\n((?:[^$~#\n].*\n)*)`)

// play runs a transcript in the app's directory, and stops at the first mismatch.
func (a app) play(transcript string) {
	a.T.Helper()
	for _, m := range exchange.FindAllStringSubmatch(transcript, -1) {
		prompt, command, lines := m[1], m[2], m[3]
		want := regexp.MustCompile(strings.NewReplacer(`\*`, `.*`, "\n", `(?s:.*)`).Replace(regexp.QuoteMeta(lines)))
		run := func() error {
			out, err := a.Command("env", "-C", a.dir, "PATH="+filepath.Dir(netlab.Binary(a.T))+":"+os.Getenv("PATH"), "HOLDFAST_SOCKET="+a.Socket(),
				"NAS="+filepath.Join(a.RunDir(), "nas"), "timeout", "5m", "sh", "-c", command).CombinedOutput()
			if err != nil || !want.Match(out) {
				return fmt.Errorf("ended with %v, and printed\n%s\nwant\n%s", err, out, lines) //nolint:errorlint // the error may be nil
			}
			return nil
		}
		if prompt == "~" {
			a.Eventually(time.Minute, command, run)
		} else if err := run(); err != nil {
			a.T.Fatalf("%s: %v", command, err)
		}
	}
}
