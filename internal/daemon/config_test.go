package daemon

import (
	"errors"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/agent/config"
	"github.com/holdfast/holdfast/internal/agent/datadir"
	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/testenv"
)

// TestConfigMistakes checks the error message for each invalid flag.
func TestConfigMistakes(t *testing.T) {
	testenv.Root(t)
	long := "/" + strings.Repeat("r", 100)
	for _, tt := range []struct {
		name   string
		change func(*Config)
		want   string
	}{
		{"good", func(*Config) {}, ""},
		{"all off", func(c *Config) { c.HTTP, c.HTTPS, c.Registry = "off", "off", "off" }, ""},
		{"relative data", func(c *Config) { c.DataDir = "data" }, "--data data: give an absolute path"},
		{"relative run", func(c *Config) { c.RunDir = "./run" }, "--run ./run: give an absolute path"},
		{"relative cgroup", func(c *Config) { c.CgroupParent = "holdfast" }, "--cgroup-parent holdfast: give an absolute path"},
		{"http without port", func(c *Config) { c.HTTP = "80" }, `--http 80: want HOST:PORT, :PORT or "off"`},
		{"http with a name for a port", func(c *Config) { c.HTTP = ":http" }, `--http :http: want HOST:PORT, :PORT or "off"`},
		{"https out of range", func(c *Config) { c.HTTPS = ":65536" }, `--https :65536: want HOST:PORT, :PORT or "off"`},
		{"http3", func(c *Config) { c.HTTP3 = ":443" }, `--http3 :443: want "on" or "off"`},
		{"registry", func(c *Config) { c.Registry = "none" }, `--registry none: want HOST:PORT, :PORT or "off"`},
		{"network", func(c *Config) { c.Network = "bridge" }, "--network bridge: want one of auto, routes, vxlan, wireguard"},
		{"long run", func(c *Config) { c.RunDir = long }, "--run " + long + ": too long for a unix socket below it; give a path of at most 82 bytes"},
		{"longest run", func(c *Config) { c.RunDir = long[:82] }, ""},
		{"negative hold", func(c *Config) { c.HoldFor = -time.Second }, "--hold -1s: must not be negative"},
		{"negative pool", func(c *Config) { c.PoolMin = -1 }, "--pool-min -1, --pool-max 16: want 0 <= min <= max"},
		{"small pool", func(c *Config) { c.PoolMin, c.PoolMax = 4, 3 }, "--pool-min 4, --pool-max 3: want 0 <= min <= max"},
		{"external etcd", func(c *Config) { c.Etcd = config.Etcd{URLs: []string{"https://10.0.0.1:2379", "http://[::1]:2379"}} }, ""},
		{"external etcd without a port", func(c *Config) { c.Etcd.URLs = []string{"https://etcd"} }, "--etcd https://etcd: want https://HOST:PORT"},
		{"external etcd without a scheme", func(c *Config) { c.Etcd.URLs = []string{"10.0.0.1:2379"} }, "--etcd 10.0.0.1:2379: want https://HOST:PORT"},
		{"external etcd in clear", func(c *Config) { c.Etcd.URLs = []string{"http://10.0.0.1:2379"} }, "--etcd http://10.0.0.1:2379: the cluster state contains secrets: use https unless etcd runs on this machine"},
		{"certificate without a key", func(c *Config) { c.Etcd = config.Etcd{URLs: []string{"https://e:1"}, CertFile: "c"} }, "--etcd-cert and --etcd-key must be used together"},
		{"roots of no etcd", func(c *Config) { c.Etcd.CAFile = "ca" }, "--etcd-ca, --etcd-cert and --etcd-key require --etcd"},
		{"node with a space", func(c *Config) { c.NodeName = "my node" }, `--node "my node": want a name without spaces and slashes`},
		{"node with a slash", func(c *Config) { c.NodeName = "a/b" }, `--node "a/b": want a name without spaces and slashes`},
	} {
		cfg := Config{NodeName: "n"}
		tt.change(&cfg)
		err := cfg.Defaults().Validate()
		switch {
		case tt.want == "" && err != nil:
			t.Errorf("%s: %v", tt.name, err)
		case tt.want != "" && (err == nil || err.Error() != tt.want || !errors.Is(err, holdfast.ErrInvalid)):
			t.Errorf("%s: %v, want %s", tt.name, err, tt.want)
		}
	}
}

// A second agent on a data directory exits before it changes anything.
func TestOneAgentPerDirectory(t *testing.T) {
	testenv.Root(t)
	data, run := t.TempDir(), filepath.Join(t.TempDir(), "run")
	held, err := datadir.Lock(data)
	if err != nil {
		t.Fatal(err)
	}
	defer held.Close()
	err = Run(t.Context(), Config{DataDir: data, RunDir: run, NodeName: "n", HTTP: "off", Registry: "off"})
	want := "another agent is running on " + data + "; stop it first, or choose another directory with --data"
	if !errors.Is(err, holdfast.ErrConflict) || err.Error() != want {
		t.Errorf("the second agent: %v", err)
	}
	if left, _ := filepath.Glob(filepath.Join(run, "*")); len(left) > 0 {
		t.Errorf("it left %v", left)
	}
	held.Close()
	again, err := datadir.Lock(data)
	if err != nil {
		t.Fatalf("after the first one ended: %v", err)
	}
	again.Close()
}

func TestHTTPSDefault(t *testing.T) {
	for http, want := range map[string]string{"": ":443", ":80": ":443", ":8080": "off", "off": "off"} {
		if got := (Config{HTTP: http}).Defaults().HTTPS; got != want {
			t.Errorf("beside %q HTTPS is at %q", http, got)
		}
	}
}
