package daemon

import (
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/api"
	"github.com/holdfast/holdfast/internal/agent/heartbeat"
	"github.com/holdfast/holdfast/internal/gateway/trace"
	"github.com/holdfast/holdfast/internal/gateway/upstream"
	"github.com/holdfast/holdfast/internal/membership"
	"github.com/holdfast/holdfast/internal/network"
	"github.com/holdfast/holdfast/internal/node/gatewayproc"
	"github.com/holdfast/holdfast/internal/recovery"
	"github.com/holdfast/holdfast/internal/server"
	"github.com/holdfast/holdfast/internal/store/etcd"
)

// Version is the version of this build. The Makefile sets it.
var Version = "dev"

// Defaults of Config that other programs need to know.
const (
	DefaultDataDir = "/var/lib/holdfast"
	DefaultRunDir  = "/run/holdfast"
)

// Config configures an agent. After Defaults, the zero value suits a machine with a single agent.
type Config struct {
	DataDir  string // persistent data; default /var/lib/holdfast
	RunDir   string // sockets and short-lived files; default /run/holdfast
	NodeName string // default: the machine's host name
	Labels   map[string]string
	// HTTP is the gateway's address for routes; default ":80".
	HTTP string
	// HTTPS is the gateway's address for routes with TLS, "off" for none; default ":443" if HTTP is
	// ":80", else "off".
	HTTPS string
	// HTTP3 is "on" to serve HTTP/3 alongside HTTPS, or "off"; default "on".
	HTTP3 string
	ACME  ACME
	// Registry is the address of the node's OCI registry, or "off"; default "127.0.0.1:5050".
	Registry string
	// Listen is the mutual TLS address for other nodes and remote CLIs, or "off" for a standalone
	// node; default ":7443".
	Listen string
	// Advertise is the IP address at which other nodes reach Listen; default: the machine's
	// outbound address.
	Advertise string
	// Join is the address of a member of the cluster to join, and Token is the join token. See
	// membership.Membership.CheckNewToken for their effect on a node that has joined already.
	Join, Token string
	// Members is how many nodes run etcd; default 3.
	Members int
	// Lease is how long this node may go without an acknowledged heartbeat before its fenced
	// replicas are killed; default 1.5 s.
	Lease time.Duration
	// Etcd, if it has URLs, is an external etcd that stores the cluster state. Nodes started with
	// it are members.
	Etcd etcd.External
	// Backup, if it has a Dir, schedules backups on this member; by default one every 6 h, of which
	// 8 are kept.
	Backup recovery.Schedule
	// CgroupParent is the absolute path under which containers' cgroups are made; default
	// "/holdfast".
	CgroupParent string
	// Resolvers are the DNS servers for names outside the cluster; default: those of
	// /etc/resolv.conf.
	Resolvers []netip.AddrPort
	// Network is how replica traffic travels between nodes, one of network.Modes; default "auto".
	Network string
	// AccessLog makes the gateway log every request. Otherwise it logs only the routes that enable
	// it.
	AccessLog bool
	// OTLPEndpoint is the URL of the OTLP/HTTP receiver for the gateway's spans; default "off".
	// TraceSample is the sampling rate for traces that start at the gateway.
	OTLPEndpoint string
	TraceSample  float64
	// Proxies are the source prefixes whose connections to the gateway start with a PROXY protocol
	// header.
	Proxies []netip.Prefix
	// HoldFor is how long the gateway holds a request while its service has no ready replica;
	// default 10 s.
	HoldFor time.Duration
	// ClientConns limits the open gateway connections per client address, -1 for no limit; default
	// 10,000.
	ClientConns int
	// Trial is how long a new build has to make the node ready before the upgrade is rolled back;
	// default 2 min.
	Trial   time.Duration
	PoolMin int // prewarmed sandboxes when idle; default 2
	PoolMax int // prewarmed sandboxes during a burst of starts; default 16
	Log     *slog.Logger
}

// Defaults returns cfg with its unset fields set to their defaults.
func (cfg Config) Defaults() Config {
	setDefault(&cfg.DataDir, DefaultDataDir)
	setDefault(&cfg.RunDir, DefaultRunDir)
	if cfg.NodeName == "" {
		cfg.NodeName, _ = os.Hostname()
	}
	setDefault(&cfg.HTTP, ":80")
	setDefault(&cfg.HTTPS, defaultHTTPS(cfg.HTTP))
	setDefault(&cfg.HTTP3, "on")
	setDefault(&cfg.Registry, "127.0.0.1:5050")
	setDefault(&cfg.Listen, ":7443")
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
	if cfg.Backup.Dir != "" {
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
	if err := membership.CheckExternal(cfg.Etcd); err != nil {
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
	case s.Dir == "" && s.Every == 0 && s.Keep == 0 && len(s.Recipients) == 0:
		return nil
	case !filepath.IsAbs(s.Dir):
		return holdfast.Errorf(holdfast.ErrInvalid, "scheduled backups need --backup-dir with an absolute path")
	case len(cfg.Etcd.URLs) > 0:
		return holdfast.Errorf(holdfast.ErrInvalid, "--backup-dir does not work with --etcd: use etcd's own tools")
	case s.Every < time.Minute:
		return holdfast.Errorf(holdfast.ErrInvalid, "--backup-every %s: want at least 1m", s.Every)
	case s.Keep < 1:
		return holdfast.Errorf(holdfast.ErrInvalid, "--backup-keep %d: want at least 1", s.Keep)
	}
	if _, err := recovery.ParseRecipients(cfg.Backup.Recipients); err != nil {
		return fmt.Errorf("--backup-recipient: %w", err)
	}
	return nil
}

// ACME configures the issuer of certificates for routes with "tls: auto".
type ACME = gatewayproc.ACME
