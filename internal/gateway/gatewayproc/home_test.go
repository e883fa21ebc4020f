package gatewayproc

import (
	"errors"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/holdfast/holdfast/internal/agent/datadir"
	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/container/native"
	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/testenv"
)

// newHome creates a gateway's directories below one that only root may enter.
func newHome(t *testing.T, former func(Config)) Config {
	t.Helper()
	dir := t.TempDir()
	cfg := Config{DataDir: filepath.Join(dir, "data"), RunDir: filepath.Join(dir, "run"), ACME: ACME{CA: filepath.Join(dir, "ca.pem")}}
	err := errors.Join(os.Chmod(dir, 0o700), os.MkdirAll(cfg.DataDir, 0o700), os.MkdirAll(cfg.RunDir, 0o700), os.WriteFile(cfg.ACME.CA, []byte("roots"), 0o600))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := datadir.NodeID(cfg.DataDir); err != nil {
		t.Fatal(err)
	}
	former(cfg)
	for range 2 { // each agent does it
		if err := cfg.MakeHome(); err != nil {
			t.Fatal(err)
		}
	}
	return cfg
}

// sh runs a script as the gateway of cfg.
func (cfg Config) sh(t *testing.T, script string) string {
	t.Helper()
	var out strings.Builder
	cmd := exec.Command("sh", "-c", "data="+ownHome.data+" run="+ownHome.run+"; "+script)
	cmd.Stdout, cmd.Stderr, cmd.SysProcAttr = &out, &out, &syscall.SysProcAttr{}
	if err := cfg.startGateway(cmd); err != nil {
		t.Fatal(err)
	}
	cmd.Wait()
	return strings.TrimSpace(out.String())
}

// The gateway's user may bind any port and connect from a client's address, but cannot open raw
// sockets. It can read its own directories and write to its sockets.
func TestGatewayMayDoLittle(t *testing.T) {
	testenv.Root(t)
	cfg := newHome(t, func(Config) {})
	clusterDir := cfg.dir("cluster")
	if err := os.Mkdir(clusterDir, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := cluster.EnsureGatewayKey(clusterDir); err != nil {
		t.Fatal(err)
	}
	if err := cfg.InstallKey(clusterDir); err != nil {
		t.Fatal(err)
	}
	for script, want := range map[string]string{
		`id -u; id -G`: "2147352576\n2147352576",
		`grep -E '^(CapPrm|CapEff|CapInh|CapAmb|NoNewPrivs)' /proc/self/status | cut -f2 | uniq`:                                               "0000000000002400\n1",
		`for f in INET INET6 PACKET; do python3 -c "import socket; socket.socket(socket.AF_$f, socket.SOCK_RAW)" 2>&1 | tail -n1; done | uniq`: "PermissionError: [Errno 1] Operation not permitted",
		`cat $data/acme-ca.pem`: "roots",
		`wc -c <$data/gateway.key; wc -c <$data/node-id; ls $data/sites`:                                                                       "65\n13",
		`touch $run/own/x && rm $run/own/x && echo yes`:                                                                                        "yes",
		`for f in $data/x $data/sites/x $data/gateway.key $data/node-id $run/x $run/../x $data/../x; do (: >>$f) 2>/dev/null && echo $f; done`: "/proc/self/fd/3/gateway.key",
		`ls $data/.. $run/.. ` + cfg.DataDir + ` 2>/dev/null`:                                                                                  "",
	} {
		if got := cfg.sh(t, script); got != want {
			t.Errorf("%s\n%s, want %s", script, got, want)
		}
	}
}

// The error says what to do when a umask has made the executable accessible to root only.
func TestProgramOfRootAlone(t *testing.T) {
	testenv.Root(t)
	cfg := newHome(t, func(Config) {})
	program := filepath.Join(t.TempDir(), "holdfast")
	if err := os.WriteFile(program, []byte("#!/bin/sh\n"), 0o700); err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(program)
	cmd.SysProcAttr = &syscall.SysProcAttr{}
	if err := cfg.startGateway(cmd); err == nil || !strings.Contains(err.Error(), "chmod a+rx") {
		t.Errorf("it says %v", err)
	}
}

// After the migration, a gateway that still runs as root and its successor both find their files.
func TestFormerGatewaysFilesAreMoved(t *testing.T) {
	testenv.Root(t)
	cfg := newHome(t, func(cfg Config) {
		page := filepath.Join(cfg.dir("sites"), "0", holdfast.SiteFiles, "page")
		l, err := net.Listen("unix", filepath.Join(cfg.RunDir, "handover.sock"))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { l.Close() })
		if err := errors.Join(os.WriteFile(cfg.dir("gateway.key"), []byte("key"), 0o600), os.MkdirAll(filepath.Dir(page), 0o700), os.WriteFile(page, []byte("page"), 0o600)); err != nil {
			t.Fatal(err)
		}
	})
	if got := cfg.sh(t, `cat $data/gateway.key $data/sites/0/files/page; test -w $run/own/handover.sock && echo; ls $data`); got != "keypage\nacme-ca.pem\ngateway.key\nnode-id\nsites" {
		t.Errorf("the next has %s", got)
	}
	if conn, err := net.Dial("unix", cfg.Home().handover()); err != nil {
		t.Error(err)
	} else {
		conn.Close()
	}
	for _, old := range []string{cfg.dir("gateway.key"), cfg.dir("sites/0/files/page"), filepath.Join(cfg.RunDir, "handover.sock")} {
		if _, err := os.Stat(old); err != nil {
			t.Errorf("the former one misses %s: %v", old, err)
		}
	}
	for range 2 {
		l, err := cfg.ListenStore()
		if err != nil {
			t.Fatal(err)
		}
		for _, at := range []string{cfg.Home().StoreSocket(), filepath.Join(cfg.RunDir, "store.sock")} {
			if conn, err := net.Dial("unix", at); err != nil {
				t.Error(err)
			} else {
				conn.Close()
			}
		}
		l.Close()
	}
	if info, err := os.Lstat(filepath.Join(cfg.RunDir, "store.sock")); err != nil || info.Mode().Type() != fs.ModeSocket {
		t.Errorf("a former build does not replace %v, %v", info, err)
	}
}

// The gateway's ID directly follows the containers' ID range.
func TestGatewayUserIsNobodyElse(t *testing.T) {
	var c native.Config
	if err := c.Validate(); err != nil {
		t.Fatal(err)
	}
	if end := c.IDBase + c.IDSize*c.IDRanges; end != gatewayUser {
		t.Errorf("containers have the ids before %d, the gateway has %d", end, gatewayUser)
	}
}
