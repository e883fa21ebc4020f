package command

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/kube"
	"github.com/holdfast/holdfast/internal/kube/client"
	"github.com/holdfast/holdfast/internal/sys/durable"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// LocalContext names the local agent, reached through its Unix socket.
const LocalContext = "local"

// ContextStore is the directory of a user's saved contexts. It has one file per context, and one that
// names the current context.
type ContextStore struct{ dir string }

const (
	contextSuffix = ".json"
	contextInUse  = "in-use"
)

// Contexts returns the context store in the user's configuration directory.
func (cli *CLI) Contexts() (ContextStore, error) {
	if dir := cli.Getenv("XDG_CONFIG_HOME"); dir != "" {
		return ContextStore{filepath.Join(dir, "holdfast")}, nil
	}
	if cli.GOOS() == "windows" { // not HOME, which only some shells set there
		if dir := cli.Getenv("APPDATA"); dir != "" {
			return ContextStore{filepath.Join(dir, "holdfast")}, nil
		}
		return ContextStore{}, holdfast.Errorf(holdfast.ErrInvalid, "no directory for contexts: set APPDATA or XDG_CONFIG_HOME")
	}
	if home := cli.Getenv("HOME"); home != "" {
		return ContextStore{filepath.Join(home, ".config", "holdfast")}, nil
	}
	return ContextStore{}, holdfast.Errorf(holdfast.ErrInvalid, "cannot locate the contexts directory: set HOME or XDG_CONFIG_HOME")
}

// Path returns the file of the named context.
func (c ContextStore) Path(name string) string {
	return filepath.Join(c.dir, "contexts", name+contextSuffix)
}

// CheckContextName returns ErrInvalid unless a context may be saved under name.
func CheckContextName(name string) error {
	if !cluster.ValidName(name) || name == LocalContext {
		return holdfast.Errorf(holdfast.ErrInvalid, "context %q: want letters, digits and . _ @ -, at most 63, and not %q", name, LocalContext)
	}
	return nil
}

// Read returns the named context, or ErrNotFound.
func (c ContextStore) Read(name string) (*cluster.Context, error) {
	if !cluster.ValidName(name) {
		return nil, CheckContextName(name)
	}
	text, err := os.ReadFile(c.Path(name))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, CheckName("context", name, append(c.Names(), LocalContext))
	}
	if err != nil {
		return nil, fmt.Errorf("read context %s: %w", name, err)
	}
	pass, err := cluster.ParseContext(text)
	if err != nil {
		return nil, fmt.Errorf("read context %s (%s): %w", name, c.Path(name), err)
	}
	return pass, nil
}

// Write saves a context in a file that only its owner can read.
func (c ContextStore) Write(name string, pass *cluster.Context) error {
	err := os.MkdirAll(filepath.Dir(c.Path(name)), 0o700)
	if err == nil {
		err = durable.Write(c.Path(name), pass.Encode())
	}
	if err != nil {
		return fmt.Errorf("save context %s: %w", name, err)
	}
	return nil
}

// Names lists the saved contexts.
func (c ContextStore) Names() []string {
	found, err := filepath.Glob(c.Path("*"))
	if err != nil {
		return nil // only a malformed pattern fails
	}
	var names []string
	for _, path := range found {
		names = append(names, strings.TrimSuffix(filepath.Base(path), contextSuffix))
	}
	return names
}

// Current returns the name of the current context, as set by `context use`.
func (c ContextStore) Current() string {
	text, err := os.ReadFile(filepath.Join(c.dir, contextInUse))
	if err != nil {
		return LocalContext
	}
	return cmp.Or(strings.TrimSpace(string(text)), LocalContext)
}

// Use makes the named context the current one.
func (c ContextStore) Use(name string) error {
	err := os.MkdirAll(c.dir, 0o700)
	if err == nil {
		err = durable.Write(filepath.Join(c.dir, contextInUse), []byte(name+"\n"))
	}
	if err != nil {
		return fmt.Errorf("use context %s: %w", name, err)
	}
	return nil
}

// Endpoint is where commands are sent.
type Endpoint struct {
	Context string // or LocalContext
	node    string // HOST:PORT; "" means any node of the context
}

// choose selects the endpoint. Flags take precedence over the environment, which takes precedence
// over the current context.
func choose(flagSocket, flagContext, flagNode, envSocket, envContext, inUse string) (Endpoint, error) {
	name := inUse
	switch {
	case flagSocket != "" && flagContext+flagNode != "":
		return Endpoint{}, Usagef("--socket selects the local agent: it cannot be used with --context or --node")
	case flagSocket != "":
		name = LocalContext
	case flagContext != "":
		name = flagContext
	case envContext != "":
		name = envContext
	case envSocket != "":
		name = LocalContext
	}
	if name == LocalContext && flagNode != "" {
		return Endpoint{}, Usagef("--node %s: requires a context: set one with --context, HOLDFAST_CONTEXT or holdfast context use", flagNode)
	}
	if _, _, err := net.SplitHostPort(flagNode); flagNode != "" && err != nil {
		return Endpoint{}, Usagef("--node %s: want HOST:PORT", flagNode)
	}
	return Endpoint{name, flagNode}, nil
}

// Endpoint returns the endpoint that the flags, the environment and the current context select.
func (cli *CLI) Endpoint() (Endpoint, error) {
	inUse := LocalContext
	if all, err := cli.Contexts(); err == nil {
		inUse = all.Current()
	}
	return choose(cli.SocketFlag, cli.ContextFlag, cli.node, cli.Getenv("HOLDFAST_SOCKET"), cli.Getenv("HOLDFAST_CONTEXT"), inUse)
}

// IsRemote reports whether commands go to a remote cluster through a context.
func (cli *CLI) IsRemote() bool {
	c, err := cli.Endpoint()
	return err == nil && c.Context != LocalContext
}

// RequireLocal returns an error if a local-only command was given a context.
func (cli *CLI) RequireLocal(what string) error {
	if cli.ContextFlag+cli.node != "" && cli.IsRemote() {
		return Usagef("%s acts on this machine only: it cannot be used with --context or --node", what)
	}
	return nil
}

// connect returns a client for the selected endpoint. If the selection is invalid, the client's
// first request returns the error.
func (cli *CLI) connect() *api.Client {
	c, err := cli.Endpoint()
	if err != nil {
		return failing(err)
	}
	if c.Context == LocalContext {
		if cli.NoEndpoint() {
			return failing(NeedsLinux("no cluster is selected, and a local agent"))
		}
		return api.Dial(cli.SocketPath())
	}
	all, err := cli.Contexts()
	if err != nil {
		return failing(err)
	}
	pass, err := all.Read(c.Context)
	if err != nil {
		return failing(err)
	}
	now := cli.Now()
	if now.After(pass.Expires()) {
		return failing(holdfast.Errorf(holdfast.ErrForbidden, "the certificate in context %s expired at %s: ask an admin for a new one (holdfast cluster user add %s --replace)",
			c.Context, pass.Expires().UTC().Format(time.RFC3339), pass.User))
	}
	if now.After(pass.RenewAt()) {
		pass = cli.renew(all, c, pass)
	}
	cli.Remote = pass
	return dialContext(pass, c.node)
}

func failing(err error) *api.Client {
	return api.NewClient("nowhere", func(context.Context) (net.Conn, error) { return nil, err })
}

const renewTime = 5 * time.Second

// renew renews and saves the context's certificate. On failure it prints a warning and keeps the
// old certificate.
func (cli *CLI) renew(all ContextStore, c Endpoint, pass *cluster.Context) *cluster.Context {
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
		err = all.Write(c.Context, next)
	}
	if err != nil {
		cli.Note("%s the certificate in context %s expires at %s and was not renewed: %v", cli.ErrStyle().Yellow("note:"), c.Context, pass.Expires().Local().Format(time.DateTime), err)
		return pass
	}
	return next
}

// ServiceHost returns the host at which services are reachable: this machine, a load balancer, or the context's node.
func (cli *CLI) ServiceHost(ctx context.Context) string {
	c, err := cli.Endpoint()
	if err != nil || c.Context == LocalContext {
		return "localhost"
	}
	if info, err := cli.API().Info(ctx); err == nil && info.Address != "" {
		return info.Address
	}
	addr := c.node
	if all, err := cli.Contexts(); err == nil && addr == "" {
		if pass, err := all.Read(c.Context); err == nil {
			addr = pass.Address(slices.Sorted(maps.Keys(pass.Nodes))[0])
		}
	}
	host, _, err := net.SplitHostPort(addr)
	if err != nil {
		return "localhost"
	}
	return host
}

// HTTPSPort returns the port on which a node serves routes with TLS. It returns 443 if that is unknown, or if HTTPS is off there.
func (cli *CLI) HTTPSPort(ctx context.Context, node string) string {
	n, err := cli.API().Node(ctx, node)
	if err != nil {
		return "443"
	}
	_, port, _ := net.SplitHostPort(n.HTTPS) // "off" has no port
	return cmp.Or(port, "443")
}

// EndpointName describes the endpoint that commands are sent to.
func (cli *CLI) EndpointName() string {
	c, err := cli.Endpoint()
	switch {
	case err != nil || c.Context == LocalContext:
		return cli.SocketPath()
	case c.node != "":
		return "context " + c.Context + " at " + c.node
	}
	return "context " + c.Context
}

// dialContext returns a client for the node at addr (HOST:PORT) or, if addr is empty, for the first reachable node of the context.
func dialContext(to *cluster.Context, addr string) *api.Client {
	if to.Kubernetes == nil || addr != "" {
		return api.NewClient("cluster "+to.Cluster, func(ctx context.Context) (net.Conn, error) { return to.Dial(ctx, addr) })
	}
	in, err := OpenInstallation(*to.Kubernetes)
	if err != nil {
		return failing(err)
	}
	return api.NewClient("cluster "+to.Cluster, func(ctx context.Context) (net.Conn, error) { return in.Dial(ctx, to.Handshake) })
}

// OpenInstallation connects to Holdfast's installation on a Kubernetes cluster, with the user's kubeconfig.
func OpenInstallation(at cluster.Kubernetes) (*kube.Installation, error) {
	c, err := client.Open(at.Kubeconfig, at.Context)
	return &kube.Installation{Client: c, Namespace: at.Namespace}, err
}

// CurrentKubernetes returns where the selected context's cluster runs, or nil if that is not on Kubernetes.
func (cli *CLI) CurrentKubernetes() *cluster.Kubernetes {
	c, err := cli.Endpoint()
	all, failed := cli.Contexts()
	if err != nil || failed != nil || c.Context == LocalContext {
		return nil
	}
	saved, err := all.Read(c.Context)
	if err != nil {
		return nil // the first request reports it
	}
	return saved.Kubernetes
}

// NewContext generates a key, and gets a certificate for it by calling addUser.
func NewContext(r api.UserRequest, addUser func(api.UserRequest) (api.UserGrant, error)) (*cluster.Context, api.UserGrant, error) {
	key, err := cluster.NewKey()
	if err != nil {
		return nil, api.UserGrant{}, err
	}
	if r.Request, err = cluster.Request(key); err != nil {
		return nil, api.UserGrant{}, err
	}
	grant, err := addUser(r)
	if err != nil {
		return nil, grant, err
	}
	creds, err := cluster.NewCredentials([]byte(grant.Root), []byte(grant.Certificate), key)
	if err != nil {
		return nil, grant, err
	}
	pass, err := cluster.NewContext(creds, grant.Nodes)
	return pass, grant, err
}
