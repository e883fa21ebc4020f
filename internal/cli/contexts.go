package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/sys/durable"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// localContext names the local agent, reached through its Unix socket.
const localContext = "local"

// contexts is the directory of a user's saved contexts. It has one file per context, and one that
// names the current context.
type contexts struct{ dir string }

const (
	contextSuffix = ".json"
	contextInUse  = "in-use"
)

// contexts returns the context store in the user's configuration directory.
func (a *app) contexts() (contexts, error) {
	if dir := a.Getenv("XDG_CONFIG_HOME"); dir != "" {
		return contexts{filepath.Join(dir, "holdfast")}, nil
	}
	if a.goos() == "windows" { // not HOME, which only some shells set there
		if dir := a.Getenv("APPDATA"); dir != "" {
			return contexts{filepath.Join(dir, "holdfast")}, nil
		}
		return contexts{}, holdfast.Errorf(holdfast.ErrInvalid, "no directory for contexts: set APPDATA or XDG_CONFIG_HOME")
	}
	if home := a.Getenv("HOME"); home != "" {
		return contexts{filepath.Join(home, ".config", "holdfast")}, nil
	}
	return contexts{}, holdfast.Errorf(holdfast.ErrInvalid, "cannot locate the contexts directory: set HOME or XDG_CONFIG_HOME")
}

func (c contexts) path(name string) string {
	return filepath.Join(c.dir, "contexts", name+contextSuffix)
}

func checkContextName(name string) error {
	if !cluster.ValidName(name) || name == localContext {
		return holdfast.Errorf(holdfast.ErrInvalid, "context %q: want letters, digits and . _ @ -, at most 63, and not %q", name, localContext)
	}
	return nil
}

// read returns the named context, or ErrNotFound.
func (c contexts) read(name string) (*cluster.Context, error) {
	if !cluster.ValidName(name) {
		return nil, checkContextName(name)
	}
	text, err := os.ReadFile(c.path(name))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, checkName("context", name, append(c.names(), localContext))
	}
	if err != nil {
		return nil, fmt.Errorf("read context %s: %w", name, err)
	}
	pass, err := cluster.ParseContext(text)
	if err != nil {
		return nil, fmt.Errorf("read context %s (%s): %w", name, c.path(name), err)
	}
	return pass, nil
}

// write saves a context in a file that only its owner can read.
func (c contexts) write(name string, pass *cluster.Context) error {
	err := os.MkdirAll(filepath.Dir(c.path(name)), 0o700)
	if err == nil {
		err = durable.Write(c.path(name), pass.Encode())
	}
	if err != nil {
		return fmt.Errorf("save context %s: %w", name, err)
	}
	return nil
}

func (c contexts) names() []string {
	found, err := filepath.Glob(c.path("*"))
	if err != nil {
		return nil // only a malformed pattern fails
	}
	var names []string
	for _, path := range found {
		names = append(names, strings.TrimSuffix(filepath.Base(path), contextSuffix))
	}
	return names
}

// inUse returns the name of the current context, as set by `context use`.
func (c contexts) inUse() string {
	text, err := os.ReadFile(filepath.Join(c.dir, contextInUse))
	if err != nil {
		return localContext
	}
	return cmp.Or(strings.TrimSpace(string(text)), localContext)
}

func (c contexts) use(name string) error {
	err := os.MkdirAll(c.dir, 0o700)
	if err == nil {
		err = durable.Write(filepath.Join(c.dir, contextInUse), []byte(name+"\n"))
	}
	if err != nil {
		return fmt.Errorf("use context %s: %w", name, err)
	}
	return nil
}

// choice is the endpoint that commands are sent to.
type choice struct {
	context string // or localContext
	node    string // HOST:PORT; "" means any node of the context
}

// choose selects the endpoint. Flags take precedence over the environment, which takes precedence
// over the current context.
func choose(flagSocket, flagContext, flagNode, envSocket, envContext, inUse string) (choice, error) {
	name := inUse
	switch {
	case flagSocket != "" && flagContext+flagNode != "":
		return choice{}, usage("--socket selects the local agent: it cannot be used with --context or --node")
	case flagSocket != "":
		name = localContext
	case flagContext != "":
		name = flagContext
	case envContext != "":
		name = envContext
	case envSocket != "":
		name = localContext
	}
	if name == localContext && flagNode != "" {
		return choice{}, usage("--node %s: requires a context: set one with --context, HOLDFAST_CONTEXT or holdfast context use", flagNode)
	}
	if _, _, err := net.SplitHostPort(flagNode); flagNode != "" && err != nil {
		return choice{}, usage("--node %s: want HOST:PORT", flagNode)
	}
	return choice{name, flagNode}, nil
}

func (a *app) choice() (choice, error) {
	inUse := localContext
	if all, err := a.contexts(); err == nil {
		inUse = all.inUse()
	}
	return choose(a.socket, a.context, a.node, a.Getenv("HOLDFAST_SOCKET"), a.Getenv("HOLDFAST_CONTEXT"), inUse)
}

// isRemote reports whether commands go to a remote cluster through a context.
func (a *app) isRemote() bool {
	c, err := a.choice()
	return err == nil && c.context != localContext
}

// requireLocal returns an error if a local-only command was given a context.
func (a *app) requireLocal(what string) error {
	if a.context+a.node != "" && a.isRemote() {
		return usage("%s acts on this machine only: it cannot be used with --context or --node", what)
	}
	return nil
}

// connect returns a client for the selected endpoint. If the selection is invalid, the client's
// first request returns the error.
func (a *app) connect() *api.Client {
	c, err := a.choice()
	if err != nil {
		return failing(err)
	}
	if c.context == localContext {
		if a.noEndpoint() {
			return failing(needsLinux("no cluster is selected, and a local agent"))
		}
		return api.Dial(a.socketPath())
	}
	all, err := a.contexts()
	if err != nil {
		return failing(err)
	}
	pass, err := all.read(c.context)
	if err != nil {
		return failing(err)
	}
	now := a.Now()
	if now.After(pass.Expires()) {
		return failing(holdfast.Errorf(holdfast.ErrForbidden, "the certificate in context %s expired at %s: ask an admin for a new one (holdfast cluster user add %s --replace)",
			c.context, pass.Expires().UTC().Format(time.RFC3339), pass.User))
	}
	if now.After(pass.RenewAt()) {
		pass = a.renew(all, c, pass)
	}
	a.remote = pass
	return dialContext(pass, c.node)
}

func failing(err error) *api.Client {
	return api.NewClient("nowhere", func(context.Context) (net.Conn, error) { return nil, err })
}

const renewTime = 5 * time.Second

// renew renews and saves the context's certificate. On failure it prints a warning and keeps the
// old certificate.
func (a *app) renew(all contexts, c choice, pass *cluster.Context) *cluster.Context {
	ctx, cancel := context.WithTimeout(context.Background(), renewTime)
	defer cancel()
	client := dialContext(pass, c.node)
	defer client.Close()
	request, err := pass.Request()
	if err != nil {
		return pass
	}
	grant, err := client.RenewCertificate(ctx, request)
	next := pass
	if err == nil {
		next, err = pass.Renewed([]byte(grant.Certificate), grant.Nodes)
	}
	if err == nil {
		err = all.write(c.context, next)
	}
	if err != nil {
		a.note("%s the certificate in context %s expires at %s and was not renewed: %v", a.errStyle().yellow("note:"), c.context, pass.Expires().Local().Format(time.DateTime), err)
		return pass
	}
	return next
}

// hostOf returns the host at which services are reachable: this machine, a load balancer, or the context's node.
func (a *app) hostOf(ctx context.Context) string {
	c, err := a.choice()
	if err != nil || c.context == localContext {
		return "localhost"
	}
	if info, err := a.api().Info(ctx); err == nil && info.Address != "" {
		return info.Address
	}
	addr := c.node
	if all, err := a.contexts(); err == nil && addr == "" {
		if pass, err := all.read(c.context); err == nil {
			addr = pass.Address(slices.Sorted(maps.Keys(pass.Nodes))[0])
		}
	}
	host, _, err := net.SplitHostPort(addr)
	if err != nil {
		return "localhost"
	}
	return host
}

// endpointName describes the endpoint that commands are sent to.
func (a *app) endpointName() string {
	c, err := a.choice()
	switch {
	case err != nil || c.context == localContext:
		return a.socketPath()
	case c.node != "":
		return "context " + c.context + " at " + c.node
	}
	return "context " + c.context
}

func (a *app) contextCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "context", Short: "Manage contexts for remote clusters", Args: cobra.ArbitraryArgs, RunE: unknownCommand,
		Long: "A context holds a cluster's addresses and a user certificate. `holdfast cluster user add` creates\n" +
			"it. Contexts are stored in ~/.config/holdfast, readable only by you. Commands use the context named\n" +
			"by --context, HOLDFAST_CONTEXT or `holdfast context use`; \"local\" is the agent on this machine.",
	}
	cmd.AddCommand(a.contextAddCommand(), a.contextListCommand(), a.contextUseCommand(), a.contextRemoveCommand())
	return cmd
}

func (a *app) contextAddCommand() *cobra.Command {
	var use bool
	cmd := &cobra.Command{
		Use: "add NAME FILE", Short: "Save a context under a name; FILE - is standard input", Args: args(2, 2),
		Long: "Delete FILE afterwards: it contains the user's private key.",
		Example: "  holdfast context add prod ada.context && rm ada.context\n" +
			"  ssh root@node holdfast cluster user add ada --role deployer --out - | holdfast context add prod - --use",
		RunE: func(_ *cobra.Command, given []string) error {
			name := given[0]
			if err := checkContextName(name); err != nil {
				return err
			}
			all, err := a.contexts()
			if err != nil {
				return err
			}
			text, err := a.readContextFile(given[1])
			if err != nil {
				return err
			}
			pass, err := cluster.ParseContext(text)
			if err != nil {
				return fmt.Errorf("read %s: %w", given[1], err)
			}
			if old, err := all.read(name); err == nil && old.Cluster != pass.Cluster {
				return holdfast.Errorf(holdfast.ErrConflict, "context %s belongs to a different cluster: choose another name, or run holdfast context rm %s first", name, name)
			}
			if err := all.write(name, pass); err != nil {
				return err
			}
			a.printf("%s: user %s of cluster %s, until %s\n", name, pass.User, pass.Cluster, pass.Expires().Local().Format(time.DateTime))
			if use {
				return all.use(name)
			}
			a.note("use it with --context %s, or make it the default: holdfast context use %s", name, name)
			return nil
		},
	}
	cmd.Flags().BoolVar(&use, "use", false, "also make it the current context")
	return cmd
}

func (a *app) readContextFile(path string) ([]byte, error) {
	var in io.Reader = a.Stdin
	if path != "-" {
		f, err := os.Open(path)
		if err != nil {
			return nil, holdfast.Errorf(holdfast.ErrInvalid, "read context: %w", err)
		}
		defer f.Close()
		in = f
	}
	text, err := io.ReadAll(io.LimitReader(in, cluster.MaxContext+1))
	if err != nil {
		return nil, fmt.Errorf("read context: %w", err)
	}
	return text, nil
}

// contextView is a context without its secrets.
type contextView struct {
	Name    string            `json:"name"`
	InUse   bool              `json:"inUse,omitempty"`
	User    string            `json:"user,omitempty"`
	Cluster string            `json:"cluster,omitempty"`
	Nodes   map[string]string `json:"nodes,omitempty"`
	Expires time.Time         `json:"expires,omitzero"`
	Error   string            `json:"error,omitempty"`
}

func (a *app) contextListCommand() *cobra.Command {
	return &cobra.Command{
		Use: "ls", Aliases: []string{"list"}, Short: "List the contexts", Args: args(0, 0),
		RunE: func(*cobra.Command, []string) error {
			all, err := a.contexts()
			if err != nil {
				return err
			}
			chosen, err := a.choice()
			if err != nil {
				return err
			}
			views := []contextView{{Name: localContext}}
			for _, name := range all.names() {
				v := contextView{Name: name}
				if pass, err := all.read(name); err != nil {
					v.Error = err.Error()
				} else {
					v.User, v.Cluster, v.Nodes, v.Expires = pass.User, pass.Cluster, pass.Nodes, pass.Expires()
				}
				views = append(views, v)
			}
			for i := range views {
				views[i].InUse = views[i].Name == chosen.context
			}
			if a.json {
				return a.printJSON(views)
			}
			return a.printContexts(views)
		},
	}
}

func (a *app) printContexts(views []contextView) error {
	t := newTable("CONTEXT", "USER", "CLUSTER", "NODES", "EXPIRES IN")
	for _, v := range views {
		name := v.Name
		if v.InUse {
			name += " *"
		}
		switch {
		case v.Name == localContext:
			t.row(name, "", "", a.socketPath(), "")
		case v.Error != "":
			t.row(name, "", "", "cannot be read", "")
		default:
			t.row(name, v.User, v.Cluster, strings.Join(slices.Sorted(maps.Values(v.Nodes)), " "), expiresIn(a.Now(), v.Expires))
		}
	}
	return t.write(a.Stdout)
}

// expiresIn formats the time until a certificate expires.
func expiresIn(now, until time.Time) string {
	if !until.After(now) {
		return "expired"
	}
	return age(until.Sub(now))
}

func (a *app) contextUseCommand() *cobra.Command {
	return &cobra.Command{
		Use: "use NAME", Short: "Set the current context; local is the agent on this machine", Args: args(1, 1),
		ValidArgsFunction: a.complete(1, a.contextNames),
		RunE: func(_ *cobra.Command, given []string) error {
			all, err := a.contexts()
			if err != nil {
				return err
			}
			if given[0] != localContext {
				if _, err := all.read(given[0]); err != nil {
					return err
				}
			}
			return all.use(given[0])
		},
	}
}

func (a *app) contextRemoveCommand() *cobra.Command {
	return &cobra.Command{
		Use: "rm NAME...", Aliases: []string{"remove"}, Short: "Remove contexts from this machine; their users stay valid", Args: args(1, -1),
		ValidArgsFunction: a.complete(-1, a.contextNames),
		RunE: func(_ *cobra.Command, given []string) error {
			all, err := a.contexts()
			if err != nil {
				return err
			}
			return a.removeEach(given, func(name string) error {
				if err := checkContextName(name); err != nil {
					return err
				}
				err := os.Remove(all.path(name))
				if errors.Is(err, fs.ErrNotExist) {
					return checkName("context", name, all.names())
				}
				if err == nil && all.inUse() == name {
					err = all.use(localContext)
				}
				return err
			})
		},
	}
}

func (a *app) contextNames(context.Context) []string {
	all, err := a.contexts()
	if err != nil {
		return nil
	}
	return append(all.names(), localContext)
}

// dialContext returns a client for the node at addr (HOST:PORT) or, if addr is empty, for the first reachable node of the context.
func dialContext(to *cluster.Context, addr string) *api.Client {
	if to.Kubernetes == nil || addr != "" {
		return api.NewClient("cluster "+to.Cluster, func(ctx context.Context) (net.Conn, error) { return to.Dial(ctx, addr) })
	}
	in, err := openInstallation(*to.Kubernetes)
	if err != nil {
		return failing(err)
	}
	return api.NewClient("cluster "+to.Cluster, func(ctx context.Context) (net.Conn, error) { return in.Dial(ctx, to.Handshake) })
}
