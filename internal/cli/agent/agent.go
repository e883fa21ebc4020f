// Package agent implements `holdfast agent`: it runs, installs, stops and removes this machine's agent. It also has the hidden
// commands of the processes that an agent starts.
package agent

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net/netip"
	"os"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/holdfast/holdfast/internal/agent/config"
	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// agentFlags holds the unparsed flag values.
type agentFlags struct {
	config.Agent
	labels    []string
	resolvers []string
	proxies   []string
	tokenFile string
	logFormat string
	logLevel  string
}

// Command returns the command `holdfast agent`, with its subcommands. uninstall --purge calls down for each app.
func Command(cli *command.CLI, down DownFunc) *cobra.Command {
	var f agentFlags
	cmd := &cobra.Command{
		Use:   "agent",
		Short: "Run this node's agent in the foreground, or install it as a service",
		Long: "The agent serves the API, plans placements, runs the replicas assigned to its node and stores the\n" +
			"cluster state. It needs root. Containers and their connections keep running when it stops, and the\n" +
			"next agent adopts them. holdfast up starts an agent if none is running.",
		Example: "  holdfast agent                               in the foreground; ctrl-c stops it\n" +
			"  holdfast agent install                       as a systemd unit that starts at boot\n" +
			"  holdfast agent --data /srv/hf --http :8080",
		Args: cobra.ArbitraryArgs,
		RunE: func(cmd *cobra.Command, given []string) error {
			if len(given) > 0 {
				return command.Unknown(cmd, given)
			}
			opt, err := f.options(cli)
			if err != nil {
				return err
			}
			if err := f.readToken(&opt); err != nil {
				return err
			}
			return ignoreShutdown(cmd.Context(), cli.Agent(cmd.Context(), opt))
		},
	}
	f.register(cmd.Flags())
	cmd.AddCommand(installCommand(cli), uninstallCommand(cli, down), stopCommand(cli), provisionCommand(cli))
	return cmd
}

func (f *agentFlags) register(fl *pflag.FlagSet) {
	f.registerShared(fl)
	fl.StringVar(&f.NodeName, "node", "", "name of this node (default: the machine's host name)")
	fl.StringArrayVar(&f.labels, "label", nil, "NAME=VALUE label of this node, for placement; repeat for several")
	fl.StringVar(&f.Registry, "registry", "", `address of the image registry for docker push; beyond loopback it is open to all; "off" for none (default 127.0.0.1:5050)`)
	fl.StringVar(&f.Listen, "listen", "", `address for other nodes and remote CLIs; "off" for a standalone node (default :7443)`)
	fl.StringVar(&f.Advertise, "advertise", "", "IP address at which other nodes reach this one (default: the machine's outgoing address)")
	fl.StringVar(&f.Join, "join", "", "HOST:PORT of a cluster member to join; ignored once this node has joined")
	fl.StringVar(&f.Token, "token", "", "join token from holdfast cluster token")
	fl.StringVar(&f.tokenFile, "token-file", "", "FILE that holds the join token, which keeps it out of the command line")
	fl.IntVar(&f.Members, "members", 0, "number of members that store the cluster state: 1, 3 or 5 (default 3)")
	fl.StringSliceVar(&f.Etcd.URLs, "etcd", nil, "URL,… of an external etcd to use instead of the embedded one; for a new cluster, and for nodes that join as members")
	fl.StringVar(&f.Etcd.CAFile, "etcd-ca", "", "FILE of CA certificates for the external etcd (default: the system's)")
	fl.StringVar(&f.Etcd.CertFile, "etcd-cert", "", "FILE of the client certificate for the external etcd")
	fl.StringVar(&f.Etcd.KeyFile, "etcd-key", "", "FILE of the client key for the external etcd")
	fl.StringVar(&f.CgroupParent, "cgroup-parent", "", "parent cgroup of all containers (default /holdfast)")
	fl.StringVar(&f.Network, "network", "", "transport between nodes: auto, routes, vxlan or wireguard (default auto: routes on one segment, else vxlan)")
	fl.DurationVar(&f.Lease, "lease", 0, "how long this node may miss heartbeats before it is fenced, up to 30s; longer tolerates stalls and delays failover (default 1.5s)")
	fl.DurationVar(&f.Trial, "trial", 0, "time an upgraded agent has to become ready before the node rolls back to the previous build (default 2m)")
	fl.StringVar(&f.Backup.To, "backup-to", "", "existing directory or s3://BUCKET/FOLDER for a member's scheduled backups of the cluster, and for volume snapshots with upload (default: none)")
	fl.StringVar(&f.Backup.Credentials, "backup-credentials", "", "FILE with the lines AWS_ACCESS_KEY_ID=… and AWS_SECRET_ACCESS_KEY=…, for --backup-to")
	fl.StringArrayVar(&f.Backup.Recipients, "backup-recipient", nil, "age public key that scheduled backups are encrypted for; repeat for several")
	fl.DurationVar(&f.Backup.Every, "backup-every", 0, "time between scheduled backups (default 6h)")
	fl.IntVar(&f.Backup.Keep, "backup-keep", 0, "how many scheduled backups are kept (default 8)")
	fl.IntVar(&f.PoolMin, "pool-min", 0, "prewarmed sandboxes to keep when idle (default 2)")
	fl.IntVar(&f.PoolMax, "pool-max", 0, "prewarmed sandboxes to keep while many replicas start (default 16)")
}

// registerShared adds the flags that the agent shares with the gateway process.
func (f *agentFlags) registerShared(fl *pflag.FlagSet) {
	fl.StringVar(&f.DataDir, "data", "", "directory for persistent data (default /var/lib/holdfast)")
	fl.StringVar(&f.RunDir, "run", "", "directory for sockets (default /run/holdfast)")
	fl.StringVar(&f.HTTP, "http", "", `address of the gateway for routes; "off" for none (default :80)`)
	fl.StringVar(&f.HTTPS, "https", "", `address of the gateway for routes with TLS; "off" for none (default :443; off if --http is not :80)`)
	fl.StringVar(&f.HTTP3, "http3", "", `whether HTTP/3 is served beside HTTPS, over UDP: "on" or "off" (default on)`)
	fl.StringVar(&f.ACME.Email, "acme-email", "", "contact address of the ACME account, for routes with tls: auto")
	fl.StringVar(&f.ACME.URL, "acme-url", "", "ACME directory URL (default: Let's Encrypt)")
	fl.StringVar(&f.ACME.CA, "acme-ca", "", "FILE of CA certificates for the ACME server (default: the system's)")
	fl.DurationVar(&f.HoldFor, "hold", 0, "how long the gateway holds a request while no replica is ready (default 10s)")
	fl.BoolVar(&f.AccessLog, "access-log", false, "log each request at the gateway")
	fl.StringVar(&f.OTLPEndpoint, "otlp-endpoint", "", `URL of the OTLP/HTTP receiver of the gateway's spans; "off" for none (default $OTEL_EXPORTER_OTLP_ENDPOINT, else off)`)
	fl.Float64Var(&f.TraceSample, "trace-sample", 0.01, "fraction of new traces to sample, 0 to 1; incoming traces keep their caller's decision")
	fl.StringSliceVar(&f.proxies, "proxy-protocol", nil, "FROM,… addresses or prefixes of upstream proxies that send a PROXY protocol header")
	fl.IntVar(&f.ClientConns, "client-connections", 0, "maximum gateway connections per client address; -1 for no limit (default 10000)")
	fl.StringArrayVar(&f.resolvers, "dns", nil, "ADDRESS[:PORT] of a DNS server for external names (default: from /etc/resolv.conf)")
	fl.StringVar(&f.logFormat, "log-format", "text", "log format: text or json")
	fl.StringVar(&f.logLevel, "log-level", "info", "minimum log level: debug, info, warn or error")
}

// options validates the flags and converts them to config.Agent.
func (f *agentFlags) options(cli *command.CLI) (config.Agent, error) {
	opt := f.Agent
	var err error
	if opt.Labels, err = parseLabels(f.labels); err != nil {
		return opt, err
	}
	for _, text := range f.resolvers {
		addr, err := parseResolver(text)
		if err != nil {
			return opt, err
		}
		opt.Resolvers = append(opt.Resolvers, addr)
	}
	if opt.Proxies, err = command.ParseProxies("--proxy-protocol", f.proxies); err != nil {
		return opt, err
	}
	if opt.OTLPEndpoint == "" {
		opt.OTLPEndpoint = cli.Getenv("OTEL_EXPORTER_OTLP_ENDPOINT")
	}
	opt.Log, err = logger(cli, f.logFormat, f.logLevel)
	return opt, err
}

// readToken sets opt.Token from --token-file, if that is given.
func (f *agentFlags) readToken(opt *config.Agent) error {
	if f.tokenFile == "" {
		return nil
	}
	if opt.Token != "" {
		return command.Usagef("give either --token or --token-file")
	}
	text, err := os.ReadFile(f.tokenFile)
	if err != nil {
		return command.Usagef("--token-file: %v", err)
	}
	opt.Token = strings.TrimSpace(string(text))
	return nil
}

func parseLabels(pairs []string) (map[string]string, error) {
	out := map[string]string{}
	for _, p := range pairs {
		name, value, ok := strings.Cut(p, "=")
		if !ok || name == "" {
			return nil, command.Usagef("--label %q: want NAME=VALUE", p)
		}
		out[name] = value
	}
	return out, nil
}

func parseResolver(text string) (netip.AddrPort, error) {
	if addr, err := netip.ParseAddr(text); err == nil {
		const dns = 53
		return netip.AddrPortFrom(addr, dns), nil
	}
	addr, err := netip.ParseAddrPort(text)
	if err != nil {
		return addr, command.Usagef("--dns %s: want the IP address of a DNS server, with or without a port", text)
	}
	return addr, nil
}

func logger(cli *command.CLI, format, level string) (*slog.Logger, error) {
	var opt slog.HandlerOptions
	var least slog.Level
	if err := least.UnmarshalText([]byte(level)); err != nil {
		return nil, command.Usagef("--log-level %s: want debug, info, warn or error", level)
	}
	opt.Level = least
	switch format {
	case "text":
		return slog.New(slog.NewTextHandler(cli.Stderr, &opt)), nil
	case "json":
		return slog.New(slog.NewJSONHandler(cli.Stderr, &opt)), nil
	}
	return nil, command.Usagef("--log-format %s: want text or json", format)
}

// ignoreShutdown drops the error caused by a requested shutdown.
func ignoreShutdown(ctx context.Context, err error) error {
	if ctx.Err() != nil && (err == nil || holdfast.KindOf(err) == nil) {
		return nil
	}
	return err
}

// ParseFlags parses the flags of holdfast agent.
func ParseFlags(cli *command.CLI, words []string) (config.Agent, *pflag.FlagSet, error) {
	var f agentFlags
	fl := pflag.NewFlagSet("agent", pflag.ContinueOnError)
	fl.SetOutput(io.Discard)
	f.register(fl)
	if err := fl.Parse(words); err != nil {
		return config.Agent{}, fl, err
	}
	if fl.NArg() > 0 {
		return config.Agent{}, fl, fmt.Errorf("%q is not a flag", fl.Arg(0))
	}
	opt, err := f.options(cli)
	return opt, fl, err
}

// defaultData is the agent's default data directory.
const defaultData = config.DefaultDataDir
