package daemon

import (
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/holdfast/holdfast/internal/agent/config"
	"github.com/holdfast/holdfast/internal/agent/heartbeat"
	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/gateway/trace"
	"github.com/holdfast/holdfast/internal/gateway/upstream"
	"github.com/holdfast/holdfast/internal/membership"
	"github.com/holdfast/holdfast/internal/network"
	"github.com/holdfast/holdfast/internal/recovery"
	"github.com/holdfast/holdfast/internal/server"
	"github.com/holdfast/holdfast/internal/store/etcd"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Version is the version of this build. The Makefile sets it.
var Version = "dev"

// Config adds defaults and validation, which need the components, to config.Agent.
type Config config.Agent

// Defaults returns cfg with its unset fields set to their defaults.
func (cfg Config) Defaults() Config {
	setDefault(&cfg.DataDir, config.DefaultDataDir)
	setDefault(&cfg.RunDir, config.DefaultRunDir)
	if cfg.NodeName == "" {
		cfg.NodeName, _ = os.Hostname()
	}
	setDefault(&cfg.HTTP, ":80")
	setDefault(&cfg.HTTPS, defaultHTTPS(cfg.HTTP))
	setDefault(&cfg.HTTP3, "on")
	setDefault(&cfg.Registry, "127.0.0.1:5050")
	setDefault(&cfg.Listen, cluster.DefaultListen)
	setDefault(&cfg.Members, 3)
	setDefault(&cfg.Lease, heartbeat.MinLease)
	setDefault(&cfg.CgroupParent, "/holdfast")
	setDefault(&cfg.Network, network.Modes[0])
	setDefault(&cfg.HoldFor, 10*time.Second)
	setDefault(&cfg.OTLPEndpoint, "off")
	setDefault(&cfg.ClientConns, upstream.DefaultClientConns)
	setDefault(&cfg.Trial, 2*time.Minute)
	setDefault(&cfg.PoolMin, 2)
	setDefault(&cfg.PoolMax, 16)
	if cfg.Backup.To != "" {
		setDefault(&cfg.Backup.Every, 6*time.Hour)
		setDefault(&cfg.Backup.Keep, 8)
	}
	if cfg.Log == nil {
		cfg.Log = slog.Default()
	}
	return cfg
}

func setDefault[T comparable](field *T, value T) {
	var zero T
	if *field == zero {
		*field = value
	}
}

// Validate returns the first error in cfg, which must have its defaults applied.
func (cfg Config) Validate() error {
	for _, dir := range []struct{ flag, path string }{{"--data", cfg.DataDir}, {"--run", cfg.RunDir}, {"--cgroup-parent", cfg.CgroupParent}} {
		if !filepath.IsAbs(dir.path) {
			return holdfast.Errorf(holdfast.ErrInvalid, "%s %s: give an absolute path", dir.flag, dir.path)
		}
	}
	for _, addr := range []struct{ flag, text string }{{"--http", cfg.HTTP}, {"--https", cfg.HTTPS}, {"--registry", cfg.Registry}} {
		if addr.text == "off" {
			continue
		}
		_, port, err := net.SplitHostPort(addr.text)
		if err == nil {
			_, err = strconv.ParseUint(port, 10, 16)
		}
		if err != nil {
			return holdfast.Errorf(holdfast.ErrInvalid, `%s %s: want HOST:PORT, :PORT or "off"`, addr.flag, addr.text)
		}
	}
	if !slices.Contains(network.Modes, cfg.Network) {
		return holdfast.Errorf(holdfast.ErrInvalid, "--network %s: want one of %s", cfg.Network, strings.Join(network.Modes, ", "))
	}
	if cfg.HTTP3 != "on" && cfg.HTTP3 != "off" {
		return holdfast.Errorf(holdfast.ErrInvalid, `--http3 %s: want "on" or "off"`, cfg.HTTP3)
	}
	if most := maxSocketPath - len("/gateway/own/gateway.sock"); len(cfg.RunDir) > most {
		return holdfast.Errorf(holdfast.ErrInvalid, "--run %s: too long for a unix socket below it; give a path of at most %d bytes", cfg.RunDir, most)
	}
	if (cfg.Join == "") != (cfg.Token == "") {
		return holdfast.Errorf(holdfast.ErrInvalid, "--join and --token must be used together: `holdfast cluster token` on a member prints both")
	}
	if cfg.Members != 1 && cfg.Members != 3 && cfg.Members != 5 {
		return holdfast.Errorf(holdfast.ErrInvalid, "--members %d: want 1, 3 or 5", cfg.Members)
	}
	if err := membership.CheckExternal(cfg.externalEtcd()); err != nil {
		return err
	}
	if cfg.Lease < heartbeat.MinLease || cfg.Lease > heartbeat.MaxLease {
		return holdfast.Errorf(holdfast.ErrInvalid, "--lease %s: want a duration from %s to %s", cfg.Lease, heartbeat.MinLease, heartbeat.MaxLease)
	}
	if err := cfg.checkBackup(); err != nil {
		return err
	}
	if cfg.HoldFor < 0 {
		return holdfast.Errorf(holdfast.ErrInvalid, "--hold %s: must not be negative", cfg.HoldFor)
	}
	if cfg.Trial < 0 {
		return holdfast.Errorf(holdfast.ErrInvalid, "--trial %s: must not be negative", cfg.Trial)
	}
	if cfg.OTLPEndpoint != "off" {
		if err := trace.CheckEndpoint(cfg.OTLPEndpoint); err != nil {
			return holdfast.Errorf(holdfast.ErrInvalid, "--otlp-endpoint %w", err)
		}
	}
	if cfg.TraceSample < 0 || cfg.TraceSample > 1 {
		return holdfast.Errorf(holdfast.ErrInvalid, "--trace-sample %v: want a fraction from 0 to 1", cfg.TraceSample)
	}
	if cfg.ClientConns < -1 {
		return holdfast.Errorf(holdfast.ErrInvalid, "--client-connections %d: want a number above 0, or -1 for no limit", cfg.ClientConns)
	}
	if cfg.PoolMin < 0 || cfg.PoolMax < cfg.PoolMin {
		return holdfast.Errorf(holdfast.ErrInvalid, "--pool-min %d, --pool-max %d: want 0 <= min <= max", cfg.PoolMin, cfg.PoolMax)
	}
	if strings.ContainsAny(cfg.NodeName, "/ \t\n") || cfg.NodeName == "" {
		return holdfast.Errorf(holdfast.ErrInvalid, "--node %q: want a name without spaces and slashes", cfg.NodeName)
	}
	if os.Geteuid() != 0 {
		return holdfast.Errorf(holdfast.ErrInvalid, "the agent needs root: it creates namespaces, mounts and routes; run it with sudo")
	}
	return nil
}

// maxSocketPath is the capacity of sockaddr_un without the terminating zero.
const maxSocketPath = 107

// Socket is the path of the API's unix socket.
func (cfg Config) Socket() string { return filepath.Join(cfg.RunDir, "api.sock") }

// listenForUsers opens the API's socket for root and, if that group exists, for api.Group.
func (cfg Config) listenForUsers() (net.Listener, error) {
	if group, ok := api.GroupID(); ok {
		return server.ListenForGroup(group, cfg.Socket())
	}
	return server.Listen(cfg.Socket())
}

func (cfg Config) externalEtcd() etcd.External {
	return etcd.External{URLs: cfg.Etcd.URLs, CAFile: cfg.Etcd.CAFile, CertFile: cfg.Etcd.CertFile, KeyFile: cfg.Etcd.KeyFile}
}

func (cfg Config) dir(name string) string { return filepath.Join(cfg.DataDir, name) }

func (cfg Config) makeDirs() error {
	for _, dir := range []string{cfg.DataDir, cfg.RunDir} {
		if err := os.MkdirAll(dir, 0o700); err != nil {
			return fmt.Errorf("create directory: %w", err)
		}
	}
	return nil
}

// defaultHTTPS returns the default HTTPS address: ":443" if HTTP is on ":80", otherwise "off".
func defaultHTTPS(http string) string {
	if http == ":80" {
		return ":443"
	}
	return "off"
}

// checkBackup validates the flags of scheduled backups.
func (cfg Config) checkBackup() error {
	switch s := cfg.Backup; {
	case s.To == "" && s.Credentials == "" && s.Every == 0 && s.Keep == 0 && len(s.Recipients) == 0:
		return nil
	case s.Credentials != "" && (!filepath.IsAbs(s.Credentials) || filepath.IsAbs(s.To)):
		return holdfast.Errorf(holdfast.ErrInvalid, "--backup-credentials needs an absolute path, and applies only to S3")
	case s.To == "":
		return holdfast.Errorf(holdfast.ErrInvalid, "scheduled backups need --backup-to")
	case s.Every < time.Minute:
		return holdfast.Errorf(holdfast.ErrInvalid, "--backup-every %s: want at least 1m", s.Every)
	case s.Keep < 1:
		return holdfast.Errorf(holdfast.ErrInvalid, "--backup-keep %d: want at least 1", s.Keep)
	}
	if _, err := cfg.Backup.Open(); err != nil {
		return fmt.Errorf("--backup-to, --backup-credentials: %w", err)
	}
	if _, err := recovery.ParseRecipients(cfg.Backup.Recipients); err != nil {
		return fmt.Errorf("--backup-recipient: %w", err)
	}
	return nil
}
