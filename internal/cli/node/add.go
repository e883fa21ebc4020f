package node

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"os"
	"os/user"
	"path"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	agentcmd "github.com/holdfast/holdfast/internal/cli/agent"
	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/cli/output"
	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/provision"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// defaultContext names the context of a new cluster, unless --context gives a name.
const defaultContext = "default"

// nodeAdd is one run of node add.
type nodeAdd struct {
	*command.CLI
	role     string
	binaries []string // --binary
	flags    []string // for each new agent
	ssh      provision.Config
	machines []*machine

	contextName string          // "" if the cluster is the local agent's
	view        api.ClusterView // of the cluster; its ID is "" until the cluster exists
}

// machine is an argument of node add.
type machine struct {
	name        string // chosen by the user; "" uses the host name
	destination string // for ssh
	host        *provision.Host
	facts       provision.Facts
	greeting    string // of its temporary listener
	endpoint    string // HOST:PORT at which this computer reaches it, or ""
	token       api.TokenView
}

// isNode reports whether the machine already runs an agent.
func (m *machine) isNode() bool { return m.facts.Cluster != "" }

func addCommand(cli *command.CLI) *cobra.Command {
	n := nodeAdd{CLI: cli}
	var identity, config string
	var options []string
	cmd := &cobra.Command{
		Use:   "add [NAME=][USER@]HOST... [-- AGENT_FLAGS]",
		Short: "Install Holdfast on machines over SSH, and create or join the cluster",
		Long: "Connects with your ssh program and configuration, as root or as a user who may run sudo. It checks all\n" +
			"machines and the connections between them before it installs anything. Then it installs the binary and\n" +
			"a systemd unit on each. A machine that already has a holdfast binary keeps it.\n\n" +
			"The machines join the cluster of the current context, or of the agent on this machine. If there is\n" +
			"neither, or if --context gives a new name, the first machine creates a cluster, and you get an admin\n" +
			"context for it. It is safe to repeat the command: machines that are already nodes are left unchanged.\n\n" +
			"A node is named after its host name, plus a number if that is taken, unless you give a name as in\n" +
			"web1=HOST. Flags after -- are passed to each new agent.",
		Example: "  holdfast node add root@10.0.0.1 root@10.0.0.2 root@10.0.0.3\n" +
			"  holdfast node add --context staging web1=ssh://ada@example.com:2222\n" +
			"  holdfast node add --binary ./holdfast-linux-arm64 pi@10.0.0.4 -- --label zone=b",
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, given []string) error {
			if dash := cmd.ArgsLenAtDash(); dash >= 0 {
				given, n.flags = given[:dash], given[dash:]
			}
			if config != "" {
				n.ssh.SSH = append(n.ssh.SSH, "-F", config)
			}
			if identity != "" {
				n.ssh.SSH = append(n.ssh.SSH, "-i", identity)
			}
			for _, o := range options {
				n.ssh.SSH = append(n.ssh.SSH, "-o", o)
			}
			n.ssh.Stderr = cli.Stderr
			if output.IsTerminal(cli.Stdin) {
				n.ssh.Password = func(ctx context.Context, destination string) (string, error) {
					return cli.AskSecret(ctx, "sudo password on "+destination)
				}
			}
			if err := n.parse(given); err != nil {
				return err
			}
			err := n.run(cmd.Context())
			if err != nil && cmd.Context().Err() != nil {
				return &command.ExitError{Code: command.ExitInterrupted, Text: "interrupted: run the command again to continue"}
			}
			return err
		},
	}
	f := cmd.Flags()
	f.StringArrayVar(&n.binaries, "binary", nil, "Linux holdfast binary to install; repeat for several architectures (default: this one)")
	f.StringVar(&n.role, "role", "", "member (stores the cluster state) or worker (never does); default: the cluster chooses")
	f.StringVarP(&identity, "identity", "i", "", "private key file, as ssh -i")
	f.StringVarP(&config, "ssh-config", "F", "", "ssh configuration file, as ssh -F")
	f.StringArrayVarP(&options, "ssh-option", "o", nil, "ssh option such as Port=2222, as ssh -o; repeat for several")
	return cmd
}

// parse validates the arguments and flags, and fills n.machines.
func (n *nodeAdd) parse(given []string) error {
	if len(given) == 0 {
		return command.Usagef("holdfast node add needs a machine: holdfast node add root@HOST")
	}
	if n.role != "" && n.role != string(holdfast.RoleMember) && n.role != string(holdfast.RoleWorker) {
		return command.Usagef("--role %s: want member or worker", n.role)
	}
	for _, arg := range given {
		m := &machine{destination: arg}
		if name, destination, ok := strings.Cut(arg, "="); ok {
			if !cluster.ValidName(name) {
				return command.Usagef("%s: a node name has letters, digits and . _ @ -, at most 63", arg)
			}
			m.name, m.destination = name, destination
		}
		if m.destination == "" || m.destination[0] == '-' {
			return command.Usagef("%q: want [NAME=][USER@]HOST", arg)
		}
		if slices.ContainsFunc(n.machines, func(other *machine) bool { return other.destination == m.destination }) {
			return command.Usagef("%s is given twice", m.destination)
		}
		n.machines = append(n.machines, m)
	}
	opt, fl, err := agentcmd.ParseFlags(n.CLI, n.flags)
	switch {
	case err != nil:
		return command.Usagef("agent flags after --: %v", err)
	case fl.Changed("join") || fl.Changed("token") || fl.Changed("token-file"):
		return command.Usagef("node add creates the join tokens itself: remove --join and --token, and select the cluster with --context")
	case fl.Changed("node"):
		return command.Usagef("--node: name a node with NAME=HOST")
	case fl.Changed("advertise") && len(n.machines) > 1:
		return command.Usagef("--advertise applies to one machine: add the machines one at a time")
	case !path.IsAbs(cmp.Or(opt.DataDir, "/")) || !path.IsAbs(cmp.Or(opt.RunDir, "/")):
		return command.Usagef("--data and --run need absolute paths")
	case opt.Listen == "off":
		return command.Usagef("--listen off: node add and your context need the cluster port; use holdfast agent install on the machine")
	}
	return nil
}

func (n *nodeAdd) run(ctx context.Context) error {
	defer func() {
		for _, m := range n.machines {
			if m.host != nil {
				m.host.Close()
			}
		}
	}()
	if err := n.findCluster(ctx); err != nil {
		return err
	}
	if err := n.preflight(ctx); err != nil {
		return fmt.Errorf("%w\nNothing was installed", err)
	}
	if n.view.ID == "" {
		if err := n.createContext(ctx, n.machines[0]); err != nil {
			return fmt.Errorf("%s: %w\nFix this and run the command again", n.machines[0].destination, err)
		}
	}
	for _, m := range n.machines {
		if err := n.join(ctx, m); err != nil {
			return fmt.Errorf("%s: %w\nFix this and run the command again; nodes that were added stay in the cluster", m.destination, err)
		}
	}
	if err := errors.Join(n.awaitMembers(ctx), n.updateContext()); err != nil {
		return err
	}
	if n.view.Warning != "" {
		n.Note("%s %s", n.ErrStyle().Yellow("warning:"), n.view.Warning)
	}
	return printNodes(n.CLI, n.view)
}

// findCluster selects the cluster to join. It leaves n.view empty if one has to be created.
func (n *nodeAdd) findCluster(ctx context.Context) error {
	chosen, err := n.Endpoint()
	if err != nil {
		return err
	}
	if chosen.Context == command.LocalContext {
		n.view, err = n.API().Cluster(ctx)
		explicit := n.SocketFlag+n.ContextFlag+n.Getenv("HOLDFAST_SOCKET")+n.Getenv("HOLDFAST_CONTEXT") != ""
		switch {
		case err == nil:
			n.Note("Adding to the cluster of the agent on this machine. To create a new cluster instead, give --context NAME.")
			return nil
		case explicit || n.OnLinux() && !errors.Is(err, holdfast.ErrUnavailable):
			return fmt.Errorf("%w\nTo create a new cluster, give --context NAME", err)
		}
	}
	all, err := n.Contexts()
	if err != nil {
		return err
	}
	n.contextName = chosen.Context
	if chosen.Context == command.LocalContext {
		n.contextName = defaultContext
	}
	switch exists := slices.Contains(all.Names(), n.contextName); {
	case !exists:
		return command.CheckContextName(n.contextName)
	case chosen.Context == command.LocalContext:
		return command.Usagef("context %[1]s exists but is not selected: give --context %[1]s to join its cluster, or --context with a new name to create one", defaultContext)
	}
	if n.view, err = n.API().Cluster(ctx); err != nil {
		return fmt.Errorf("reach the cluster of context %s: %w\nTo create a new cluster, give --context with a new name", n.contextName, err)
	}
	n.Note("Adding to the cluster of context %s.", n.contextName)
	return nil
}

// setup returns the configuration of m's agent. join is "" for the first node.
func (n *nodeAdd) setup(m *machine, join string) provision.Setup {
	s := provision.Setup{Flags: slices.Clone(n.flags), Join: join, Token: m.token.Token}
	if m.name != "" {
		s.Flags = append(s.Flags, "--node="+m.name)
	}
	return s
}

// createContext bootstraps a cluster on m, unless m is a node already, and saves an admin context
// for that cluster. The private key is generated here and stays here.
func (n *nodeAdd) createContext(ctx context.Context, m *machine) error {
	all, err := n.Contexts()
	if err != nil {
		return err
	}
	if !m.isNode() {
		n.Note("%s: creating the cluster", m.destination)
		if err := n.installOn(m, ""); err != nil {
			return err
		}
	}
	request := api.UserRequest{Name: adminName(), Role: holdfast.RoleAdmin}
	saved, _, err := command.NewContext(request, m.host.AddUser)
	if errors.Is(err, holdfast.ErrConflict) { // the name may be someone else's, so do not replace it
		request.Name += "-" + strings.ToLower(rand.Text()[:4])
		saved, _, err = command.NewContext(request, m.host.AddUser)
	}
	if err != nil {
		return fmt.Errorf("create an admin user: %w", err)
	}
	saved.SetEndpoint(m.facts.Node, m.facts.Address, m.endpoint)
	if err := all.Write(n.contextName, saved); err != nil {
		return err
	}
	if all.Current() == command.LocalContext {
		if err := all.Use(n.contextName); err != nil {
			return err
		}
		n.Note("Saved and selected context %s, as admin %s.", n.contextName, saved.User)
	} else {
		n.Note("Saved context %[1]s, as admin %[2]s. To select it: holdfast context use %[1]s", n.contextName, saved.User)
	}
	n.UseContext(saved)
	n.view, err = n.API().Cluster(ctx)
	return err
}

// invalidInName matches the characters that a user name must not have.
var invalidInName = regexp.MustCompile(`[^A-Za-z0-9._@-]+`)

// adminName returns USER@HOST for the person who runs this command.
func adminName() string {
	name := "admin"
	if u, err := user.Current(); err == nil {
		name = u.Username[strings.LastIndex(u.Username, `\`)+1:] // Windows has DOMAIN\USER
	}
	host, _ := os.Hostname()
	host, _, _ = strings.Cut(host, ".")
	name = strings.Trim(invalidInName.ReplaceAllString(name+"@"+host, "-"), "-.@")
	return cmp.Or(name[:min(len(name), 56)], "admin")
}

// join installs the agent on m and joins it to the cluster, unless m is a node already.
func (n *nodeAdd) join(ctx context.Context, m *machine) error {
	if m.isNode() {
		return nil
	}
	if m.token.Token == "" {
		if err := n.createToken(ctx, m); err != nil {
			return err
		}
	}
	n.Note("%s: joining as %s", m.destination, m.facts.Name)
	return n.installOn(m, m.token.Address)
}

// createToken gets a join token for m. The member that issues it first connects to m.
func (n *nodeAdd) createToken(ctx context.Context, m *machine) (err error) {
	m.token, err = n.API().MakeToken(ctx, api.TokenRequest{Role: holdfast.Role(n.role), Probe: m.facts.Address})
	return err
}

func (n *nodeAdd) installOn(m *machine, join string) (err error) {
	if err := m.host.Install(n.setup(m, join)); err != nil {
		return err
	}
	m.facts, err = m.host.Inspect(n.setup(m, join))
	return err
}

// membersTimeout limits the wait for new nodes to register and for new members to become voters.
const membersTimeout = 3 * time.Minute

// awaitMembers waits until the cluster lists all machines and has all the members that it will have.
// It updates n.view.
func (n *nodeAdd) awaitMembers(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, membersTimeout)
	defer cancel()
	var ids []string
	for _, m := range n.machines {
		ids = append(ids, m.facts.Node)
	}
	for first := true; ; first = false {
		view, err := n.API().Cluster(ctx)
		if err == nil {
			n.view = view
			if settled(view, ids) {
				return nil
			}
		}
		if first {
			n.Note("Waiting for the nodes to replicate the cluster state.")
		}
		if pause.For(ctx, 250*time.Millisecond) != nil {
			return holdfast.Errorf(holdfast.ErrUnavailable, "the nodes have joined, but the cluster has not settled within %s: see holdfast cluster status", membersTimeout)
		}
	}
}

// settled reports whether the nodes with the given IDs are alive and no promotion is outstanding.
func settled(v api.ClusterView, ids []string) bool {
	var alive, eligible, members, wanted int
	for _, n := range v.Nodes {
		if n.Status.Dead() {
			continue
		}
		if slices.Contains(ids, n.ID) {
			alive++
		}
		if n.Status.Role != holdfast.RoleWorker {
			members++
		}
		if n.Status.Role != holdfast.RoleWorker || !n.Status.Pinned && !n.Status.Drained {
			eligible++
		}
		wanted = max(wanted, n.Members)
	}
	wanted = min(wanted, eligible)
	wanted -= 1 - wanted%2 // an even number of members tolerates no more failures
	return v.Stale == nil && alive == len(ids) && (len(v.Etcd) > 0 || v.Voters >= max(wanted, members))
}

// updateContext saves the current members in the context, so that it survives the loss of any one.
func (n *nodeAdd) updateContext() error {
	if n.contextName == "" {
		return nil
	}
	all, err := n.Contexts()
	if err != nil {
		return err
	}
	saved, err := all.Read(n.contextName)
	if err != nil {
		return err
	}
	members := map[string]string{}
	for _, node := range n.view.Nodes {
		if node.Status.Role != holdfast.RoleWorker && node.Port != 0 {
			members[node.ID] = net.JoinHostPort(node.Address.String(), fmt.Sprint(node.Port))
		}
	}
	if len(members) > 0 {
		saved.Nodes = members
	}
	for _, m := range n.machines {
		saved.SetEndpoint(m.facts.Node, m.facts.Address, m.endpoint)
	}
	return all.Write(n.contextName, saved)
}
