package doctor

import (
	"net"
	"strings"
	"testing"

	"github.com/holdfast/holdfast/internal/gateway/gatewayproc"
	"github.com/holdfast/holdfast/test/testenv"
)

// This machine runs the container tests, so no severe check may fail.
func TestExamine(t *testing.T) {
	testenv.Root(t)
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()
	cfg := Config{DataDir: t.TempDir() + "/not/yet", HTTP: taken.Addr().String(), HTTPS: "off", Listen: "127.0.0.1:0", Registry: "off"}
	cfg.Gateway = gatewayproc.Config{RunDir: t.TempDir()}.Client()
	found := map[string]string{}
	for _, c := range Preflight(t.Context(), cfg, false) {
		if c.Severe && c.Advice != "" {
			t.Errorf("%s: %s (%s)", c.What, c.Found, c.Advice)
		}
		if c.What == "port" {
			found[c.Found] = c.Advice
		}
	}
	if len(found) != 2 || found["127.0.0.1:0 is free, for other nodes"] != "" {
		t.Errorf("of the ports it says %q", found)
	}
	for what, advice := range found {
		if strings.HasPrefix(what, cfg.HTTP) && !strings.Contains(advice, "--http") {
			t.Errorf("of a taken port it says %q: %q", what, advice)
		}
	}
}

func TestNamesWhatReplicationLacks(t *testing.T) {
	if got, _ := lacksForReplication(t.TempDir()); strings.Join(got, " ") != "/dev/fuse /dev/loop-control ext4 e2fsprogs" {
		t.Errorf("an empty machine lacks %v", got)
	}
}
