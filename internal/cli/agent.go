package cli

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"os"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/holdfast/holdfast/internal/agent/config"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// AgentOptions holds the flags of holdfast agent and holdfast gateway. Unset flags have their zero
// value.
type AgentOptions = config.Agent

// agentFlags holds the unparsed flag values.
type agentFlags struct {
	AgentOptions
	labels    []string
	resolvers []string
	proxies   []string
	tokenFile string
	logFormat string
	logLevel  string
}

func (a *app) agentCommand() *cobra.Command {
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
				return unknownCommand(cmd, given)
			}
			opt, err := f.options(a)
			if err != nil {
				return err
			}
			if err := f.readToken(&opt); err != nil {
				return err
			}
			return ignoreShutdown(cmd.Context(), a.Agent(cmd.Context(), opt))
		},
	}
	f.register(cmd.Flags())
	cmd.AddCommand(a.agentInstallCommand(), a.agentUninstallCommand(), a.agentStopCommand(), a.agentProvisionCommand())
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

// options validates the flags and converts them to AgentOptions.
func (f *agentFlags) options(a *app) (AgentOptions, error) {
	opt := f.AgentOptions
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
	if opt.Proxies, err = parseProxies("--proxy-protocol", f.proxies); err != nil {
		return opt, err
	}
	if opt.OTLPEndpoint == "" {
		opt.OTLPEndpoint = a.Getenv("OTEL_EXPORTER_OTLP_ENDPOINT")
	}
	opt.Log, err = a.logger(f.logFormat, f.logLevel)
	return opt, err
}

// readToken sets opt.Token from --token-file, if that is given.
func (f *agentFlags) readToken(opt *AgentOptions) error {
	if f.tokenFile == "" {
		return nil
	}
	if opt.Token != "" {
		return usage("give either --token or --token-file")
	}
	text, err := os.ReadFile(f.tokenFile)
	if err != nil {
		return usage("--token-file: %v", err)
	}
	opt.Token = strings.TrimSpace(string(text))
	return nil
}

// parseProxies reads the addresses and prefixes that were given to flag.
func parseProxies(flag string, texts []string) (all []netip.Prefix, err error) {
	for _, text := range texts {
		prefix, err := netip.ParsePrefix(text)
		if addr, addrErr := netip.ParseAddr(text); addrErr == nil && addr.Zone() == "" {
			prefix, err = netip.PrefixFrom(addr, addr.BitLen()), nil
		}
		if err != nil {
			return nil, holdfast.Errorf(holdfast.ErrInvalid, "%s %s: want an address or a prefix such as 10.0.0.0/8", flag, text)
		}
		all = append(all, prefix.Masked())
	}
	return all, nil
}

func parseLabels(pairs []string) (map[string]string, error) {
	out := map[string]string{}
	for _, p := range pairs {
		name, value, ok := strings.Cut(p, "=")
		if !ok || name == "" {
			return nil, usage("--label %q: want NAME=VALUE", p)
		}
		out[name] = value
	}
	return maps.Clone(out), nil
}

func parseResolver(text string) (netip.AddrPort, error) {
	if addr, err := netip.ParseAddr(text); err == nil {
		const dns = 53
		return netip.AddrPortFrom(addr, dns), nil
	}
	addr, err := netip.ParseAddrPort(text)
	if err != nil {
		return addr, usage("--dns %s: want the IP address of a DNS server, with or without a port", text)
	}
	return addr, nil
}

func (a *app) logger(format, level string) (*slog.Logger, error) {
	var opt slog.HandlerOptions
	var least slog.Level
	if err := least.UnmarshalText([]byte(level)); err != nil {
		return nil, usage("--log-level %s: want debug, info, warn or error", level)
	}
	opt.Level = least
	switch format {
	case "text":
		return slog.New(slog.NewTextHandler(a.Stderr, &opt)), nil
	case "json":
		return slog.New(slog.NewJSONHandler(a.Stderr, &opt)), nil
	}
	return nil, usage("--log-format %s: want text or json", format)
}

// ignoreShutdown drops the error caused by a requested shutdown.
func ignoreShutdown(ctx context.Context, err error) error {
	if ctx.Err() != nil && (err == nil || holdfast.KindOf(err) == nil) {
		return nil
	}
	return err
}

// gatewayCommand is the gateway's process, which the agent starts.
func (a *app) gatewayCommand() *cobra.Command {
	var f agentFlags
	cmd := &cobra.Command{
		Use: "gateway", Short: "Run the gateway process (started by the agent)", Hidden: true, Args: args(0, 0),
		RunE: func(cmd *cobra.Command, _ []string) error {
			opt, err := f.options(a)
			if err != nil {
				return err
			}
			return ignoreShutdown(cmd.Context(), a.Gateway(cmd.Context(), opt))
		},
	}
	f.registerShared(cmd.Flags())
	return cmd
}

// processCommand is a helper process that the agent starts.
func (a *app) processCommand(name, what string, run func(context.Context, AgentOptions) error) *cobra.Command {
	var f agentFlags
	cmd := &cobra.Command{
		Use: name, Short: "Run the " + what + " process (started by the agent)", Hidden: true, Args: args(0, 0),
		RunE: func(cmd *cobra.Command, _ []string) error {
			opt, err := f.options(a)
			if err != nil {
				return err
			}
			return ignoreShutdown(cmd.Context(), run(cmd.Context(), opt))
		},
	}
	f.registerShared(cmd.Flags())
	return cmd
}

// tunnelCommand is WireGuard's process, which the agent starts where the kernel has none.
func (a *app) tunnelCommand() *cobra.Command {
	return &cobra.Command{
		Use: "tunnel LINK MTU", Short: "Run the userspace WireGuard process (started by the agent)", Hidden: true, Args: args(2, 2),
		RunE: func(cmd *cobra.Command, given []string) error {
			mtu, err := strconv.Atoi(given[1])
			if err != nil || mtu <= 0 {
				return usage("MTU %s: want a number of bytes", given[1])
			}
			return ignoreShutdown(cmd.Context(), a.Tunnel(cmd.Context(), given[0], mtu))
		},
	}
}

// supervisorCommand runs the supervisor, the parent of all containers. The agent starts it, and its
// arguments are a private interface between the two.
func (a *app) supervisorCommand() *cobra.Command {
	return &cobra.Command{
		Use: "supervisor", Short: "Run the container supervisor (started by the agent)", Hidden: true,
		DisableFlagParsing: true,
		RunE: func(cmd *cobra.Command, given []string) error {
			if err := a.Supervisor(cmd.Context(), given); err != nil {
				return fmt.Errorf("supervisor: %w", err)
			}
			return nil
		},
	}
}
