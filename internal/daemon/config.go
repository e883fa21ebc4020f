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

// Version of this build; the Makefile sets it.
var Version = "dev"

// Defaults of Config that other programs need to know.
const (
	DefaultDataDir = "/var/lib/holdfast"
	DefaultRunDir  = "/run/holdfast"
)

// Config of an agent. The zero value, after Defaults, is a good one for one agent on a machine.
type Config struct {
	DataDir  string // what must survive a reboot; default /var/lib/holdfast
	RunDir   string // sockets and short-lived files; default /run/holdfast
	NodeName string // default: the machine's host name
	Labels   map[string]string
	// HTTP is the gateway's address for routes; default ":80".
	HTTP string
	// HTTPS is the gateway's address for routes with TLS, "off" for none; default ":443" if HTTP is ":80", else "off".
	HTTPS string
	// HTTP3 is "off" for no HTTP/3 beside HTTPS; default "on".
	HTTP3 string
	ACME  ACME
	// Registry is where the image store answers the OCI distribution API; default "127.0.0.1:5050", "off" for nowhere.
	Registry string
	// Listen is where other nodes and remote CLIs reach this one, by mutual TLS; default ":7443", "off" for a node that
	// stays alone.
	Listen string
	// Advertise is the IP address that others reach Listen at; default: the one that this machine sends from.
	Advertise string
	// Join is the address of a member of the cluster to join, and Token what lets this node in. Once it has joined they
	// are not looked at.
	Join, Token string
	// Members is how many nodes hold the cluster's state; default 3.
	Members int
	// Lease is how long this node may be silent before its fenced replicas are killed; default 1.5 s.
	Lease time.Duration
	// Etcd, where it has URLs, is an external etcd that has the cluster's state in place of its members. Nodes with it are members.
	Etcd etcd.External
	// Backup, where it has a Dir, has this member take backups; by default every 6 h, of which 8 are kept.
	Backup recovery.Schedule
	// CgroupParent is the absolute path under which containers' cgroups are made; default "/holdfast".
	CgroupParent string
	// Resolvers answer for names outside the cluster; default: those of /etc/resolv.conf.
	Resolvers []netip.AddrPort
	// Network is how packets of replicas go to other nodes, one of network.Modes; default "auto".
	Network string
	// AccessLog has the gateway log each request; without it those of routes that ask for it are logged.
	AccessLog bool
	// OTLPEndpoint is the URL of the OTLP/HTTP receiver of the gateway's spans; default "off". TraceSample is the share of the
	// traces that begin at the gateway that are recorded.
	OTLPEndpoint string
	TraceSample  float64
	// Proxies are the prefixes whose connections to the gateway begin with a header of the PROXY protocol.
	Proxies []netip.Prefix
	// HoldFor is how long the gateway holds a request while its service has no ready replica; default 10 s.
	HoldFor time.Duration
	// ClientConns is how many connections to the gateway one client's address may have open, -1 for any number; default 10,000.
	ClientConns int
	// Trial is how long a build that an upgrade has put in place has to get the node whole, before that goes back; default 2 min.
	Trial   time.Duration
	PoolMin int // sandboxes parked at rest; default 2
	PoolMax int // sandboxes parked while starts come fast; default 16
	Log     *slog.Logger
}

// Defaults returns cfg with everything that was left out filled in.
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

// Validate reports the first thing in cfg, with its defaults, that no agent can run with.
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
		return holdfast.Errorf(holdfast.ErrInvalid, "--join and --token go together: `holdfast cluster token` on a member prints both")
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
		return holdfast.Errorf(holdfast.ErrInvalid, "--trace-sample %v: want a share from 0 to 1", cfg.TraceSample)
	}
	if cfg.ClientConns < -1 {
		return holdfast.Errorf(holdfast.ErrInvalid, "--client-connections %d: want a number above 0, or -1 for any number", cfg.ClientConns)
	}
	if cfg.PoolMin < 0 || cfg.PoolMax < cfg.PoolMin {
		return holdfast.Errorf(holdfast.ErrInvalid, "--pool-min %d, --pool-max %d: want 0 <= min <= max", cfg.PoolMin, cfg.PoolMax)
	}
	if strings.ContainsAny(cfg.NodeName, "/ \t\n") || cfg.NodeName == "" {
		return holdfast.Errorf(holdfast.ErrInvalid, "--node %q: want a name without spaces and slashes", cfg.NodeName)
	}
	if os.Geteuid() != 0 {
		return holdfast.Errorf(holdfast.ErrInvalid, "the agent needs root: it makes namespaces, mounts and routes; run it with sudo")
	}
	return nil
}

// maxSocketPath is what sockaddr_un holds, less its final zero.
const maxSocketPath = 107

// Socket is the path of the API's unix socket.
func (cfg Config) Socket() string { return filepath.Join(cfg.RunDir, "api.sock") }

// listenForUsers makes the API's socket, for root and, where there is such a group, for api.Group.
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
			return fmt.Errorf("make directory: %w", err)
		}
	}
	return nil
}

// defaultHTTPS is where HTTPS is served: beside :80, and nowhere if HTTP is elsewhere and nothing was said of HTTPS.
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
