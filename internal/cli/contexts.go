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

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/api"
	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/sys/durable"
)

// localContext is the name of the agent on this machine, by its socket.
const localContext = "local"

// contexts are the files in which a user keeps how he reaches clusters: one for each, and one with the name of the one in use.
type contexts struct{ dir string }

const (
	contextSuffix = ".json"
	contextInUse  = "in-use"
)

// contexts are in the user's configuration directory.
func (a *app) contexts() (contexts, error) {
	if dir := a.Getenv("XDG_CONFIG_HOME"); dir != "" {
		return contexts{filepath.Join(dir, "holdfast")}, nil
	}
	if home := a.Getenv("HOME"); home != "" {
		return contexts{filepath.Join(home, ".config", "holdfast")}, nil
	}
	return contexts{}, holdfast.Errorf(holdfast.ErrInvalid, "no place for contexts: set HOME or XDG_CONFIG_HOME")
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

// read returns a context. ErrNotFound when there is none of that name.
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

// write keeps a context, for its owner's eyes alone.
func (c contexts) write(name string, pass *cluster.Context) error {
	err := os.MkdirAll(filepath.Dir(c.path(name)), 0o700)
	if err == nil {
		err = durable.Write(c.path(name), pass.Encode())
	}
	if err != nil {
		return fmt.Errorf("keep context %s: %w", name, err)
	}
	return nil
}

func (c contexts) names() []string {
	found, err := filepath.Glob(c.path("*"))
	if err != nil {
		return nil // of a pattern that is none
	}
	var names []string
	for _, path := range found {
		names = append(names, strings.TrimSuffix(filepath.Base(path), contextSuffix))
	}
	return names
}

// inUse is the name that `context use` chose.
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

// choice is where commands go.
type choice struct {
	context string // or localContext
	node    string // HOST:PORT; "" any of the context's
}

// choose decides by flags, then by the environment, then by what is in use.
func choose(flagSocket, flagContext, flagNode, envSocket, envContext, inUse string) (choice, error) {
	name := inUse
	switch {
	case flagSocket != "" && flagContext+flagNode != "":
		return choice{}, usage("--socket is for the agent on this machine: it cannot go with --context or --node")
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
		return choice{}, usage("--node %s: name the context whose node it is: --context, HOLDFAST_CONTEXT or holdfast context use", flagNode)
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

// isRemote reports whether commands go to a cluster by a context.
func (a *app) isRemote() bool {
	c, err := a.choice()
	return err == nil && c.context != localContext
}

// here refuses what is about this machine alone when a context was named.
func (a *app) here(what string) error {
	if a.context+a.node != "" && a.isRemote() {
		return usage("%s is about this machine: it takes no --context and no --node", what)
	}
	return nil
}

// connect returns the client of what was chosen. What is wrong with the choice is the error of its first request.
func (a *app) connect() *api.Client {
	c, err := a.choice()
	if err != nil {
		return failing(err)
	}
	if c.context == localContext {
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
		return failing(holdfast.Errorf(holdfast.ErrForbidden, "the certificate in context %s ended at %s: ask an admin for another (holdfast cluster user add %s --replace)",
			c.context, pass.Expires().UTC().Format(time.RFC3339), pass.User))
	}
	if now.After(pass.RenewAt()) {
		pass = a.renew(all, c, pass)
	}
	return dialContext(pass, c.node)
}

func failing(err error) *api.Client {
	return api.NewClient("nowhere", func(context.Context) (net.Conn, error) { return nil, err })
}

const renewTime = 5 * time.Second

// renew gets the context a new certificate and keeps it. When that fails the old one still serves, and the user is told.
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
		a.note("%s the certificate in context %s ends at %s and was not renewed: %v", a.errStyle().yellow("note:"), c.context, pass.Expires().Local().Format(time.DateTime), err)
		return pass
	}
	return next
}

// hostOf is the host at which what runs is reached: this one, or that of the context's node.
func (a *app) hostOf() string {
	c, err := a.choice()
	if err != nil || c.context == localContext {
		return "localhost"
	}
	addr := c.node
	if all, err := a.contexts(); err == nil && addr == "" {
		if pass, err := all.read(c.context); err == nil {
			addr = pass.Nodes[slices.Sorted(maps.Keys(pass.Nodes))[0]]
		}
	}
	host, _, err := net.SplitHostPort(addr)
	if err != nil {
		return "localhost"
	}
	return host
}

// where names what commands talk to.
func (a *app) where() string {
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
		Use: "context", Short: "Clusters that are reached from here", Args: cobra.ArbitraryArgs, RunE: unknownCommand,
		Long: "A context is a file that `holdfast cluster user add` wrote: where a cluster is, and a certificate for it. It is kept\n" +
			"in ~/.config/holdfast, readable by its owner alone. All commands go to the context that --context, HOLDFAST_CONTEXT\n" +
			"or `holdfast context use` names; \"local\" is the agent on this machine.",
	}
	cmd.AddCommand(a.contextAddCommand(), a.contextListCommand(), a.contextUseCommand(), a.contextRemoveCommand())
	return cmd
}

func (a *app) contextAddCommand() *cobra.Command {
	var use bool
	cmd := &cobra.Command{
		Use: "add NAME FILE", Short: "Keep a context under a name; FILE - is standard input", Args: args(2, 2),
		Long: "Delete FILE afterwards: who has it is the user.",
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
				return holdfast.Errorf(holdfast.ErrConflict, "context %s is of another cluster: give another name, or holdfast context rm %s first", name, name)
			}
			if err := all.write(name, pass); err != nil {
				return err
			}
			a.printf("%s: user %s of cluster %s, until %s\n", name, pass.User, pass.Cluster, pass.Expires().Local().Format(time.DateTime))
			if use {
				return all.use(name)
			}
			a.note("use it with --context %s, or always: holdfast context use %s", name, name)
			return nil
		},
	}
	cmd.Flags().BoolVar(&use, "use", false, "and use it from now on")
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

// contextView is a context without what is secret of it.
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
	t := newTable("CONTEXT", "USER", "CLUSTER", "NODES", "GOOD FOR")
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
			t.row(name, v.User, v.Cluster, strings.Join(slices.Sorted(maps.Values(v.Nodes)), " "), goodFor(a.Now(), v.Expires))
		}
	}
	return t.write(a.Stdout)
}

// goodFor is how long a certificate still is good.
func goodFor(now, until time.Time) string {
	if !until.After(now) {
		return "ended"
	}
	return age(until.Sub(now))
}

func (a *app) contextUseCommand() *cobra.Command {
	return &cobra.Command{
		Use: "use NAME", Short: "Send commands there from now on; local is the agent on this machine", Args: args(1, 1),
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
		Use: "rm NAME...", Aliases: []string{"remove"}, Short: "Forget contexts; the cluster goes on to admit their users", Args: args(1, -1),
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
	return api.NewClient("cluster "+to.Cluster, func(ctx context.Context) (net.Conn, error) { return to.Dial(ctx, addr) })
}
