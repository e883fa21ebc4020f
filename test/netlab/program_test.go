package netlab

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestMain(m *testing.M) { Main(m) }

func TestProgramCleansUpAfterFailure(t *testing.T) {
	p := &program{name: "try", ctx: t.Context()}
	var order []string
	var dir string
	p.run(func(tb TB) {
		dir = tb.TempDir()
		tb.Cleanup(func() { order = append(order, "first made") })
		tb.Cleanup(func() { order = append(order, "last made") })
		tb.Fatalf("as %s", "asked")
		order = append(order, "went on")
	})
	if !p.Failed() || len(order) != 2 || order[0] != "last made" {
		t.Errorf("failed %t, did %q", p.Failed(), order)
	}
	if _, err := os.Stat(dir); !os.IsNotExist(err) {
		t.Errorf("its directory is left: %v", err)
	}
}

func TestProgramContinuesAfterTry(t *testing.T) {
	p := &program{name: "try", ctx: t.Context()}
	p.run(func(tb TB) {
		if err := Try(tb, func() { tb.Fatalf("as %s", "asked") }); err == nil || err.Error() != "as asked" {
			t.Errorf("it tells %v", err)
		}
		if err := Try(tb, func() {}); err != nil {
			t.Errorf("what went well tells %v", err)
		}
	})
	if p.Failed() {
		t.Error("the program counts as failed")
	}
}

func TestFailurePrintsLogTails(t *testing.T) {
	n := &Node{Name: "lone", Dir: t.TempDir()}
	containers := filepath.Join(n.DataDir(), "containers")
	if err := os.MkdirAll(containers, 0o700); err != nil {
		t.Fatal(err)
	}
	for path, end := range map[string]string{
		n.logFile(): "the agent's end", filepath.Join(n.DataDir(), "gateway.log"): "the gateway's end", filepath.Join(containers, "supervisor.log"): "the supervisor's end",
	} {
		if err := os.WriteFile(path, []byte("the begin"+strings.Repeat(".", 100<<10)+end), 0o600); err != nil {
			t.Fatal(err)
		}
		if text := n.logs(); !strings.Contains(text, filepath.Base(path)+" of lone") || !strings.Contains(text, end) || strings.Contains(text, "the begin") {
			t.Errorf("without %q, or with all of it", end)
		}
	}
}

func TestNodeNetworkIsolation(t *testing.T) {
	n := New(t, "lone")
	links := n.Output("ip", "-o", "link")
	if links == "" || n.Output("sh", "-c", "ip -o link | wc -l") != "1\n" {
		t.Errorf("its links are %s", links)
	}
	n.PowerOff()
	n.Boot()
	if out := n.Output("cat", "/proc/1/comm"); out == "" {
		t.Error("no first process after a boot")
	}
}
