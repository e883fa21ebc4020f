package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/api"
	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/provision"
	"github.com/holdfast/holdfast/internal/sys/durable"
)

// agentProvisionCommand is the remote side of node add.
func (a *app) agentProvisionCommand() *cobra.Command {
	m := thisMachine{app: a}
	cmd := &cobra.Command{
		Use: "provision", Short: "Serve holdfast node add on standard input and output", Hidden: true, Args: args(0, 0),
		RunE: func(cmd *cobra.Command, _ []string) error {
			// Writing to a broken connection would kill this process in the middle of an installation.
			out := a.Stdout
			a.Stdout, a.Stderr = io.Discard, io.Discard
			a.context = localContext // root may have selected a context on this machine
			return provision.Serve(context.WithoutCancel(cmd.Context()), &m, a.Stdin, out)
		},
	}
	cmd.Flags().BoolVar(&m.uploaded, "uploaded", false, "this binary is a temporary copy that has to be installed")
	return cmd
}

// thisMachine implements provision.Machine.
type thisMachine struct {
	*app
	uploaded bool
}

// agent returns a client for the installed agent's socket. The caller closes it.
func (m *thisMachine) agent() (*api.Client, error) {
	opt, err := m.installed()
	if err != nil {
		return nil, err
	}
	return api.Dial(m.agentSocket(opt)), nil
}

// Inspect implements provision.Machine.
func (m *thisMachine) Inspect(ctx context.Context, s provision.Setup) (provision.Facts, error) {
	client, err := m.agent()
	if err != nil {
		return provision.Facts{}, err
	}
	defer client.Close()
	info, err := client.Info(ctx)
	if errors.Is(err, holdfast.ErrUnavailable) {
		return m.inspectNew(ctx, s)
	}
	if err != nil {
		return provision.Facts{}, err
	}
	v, err := client.Cluster(ctx)
	if err != nil {
		return provision.Facts{}, err
	}
	facts := provision.Facts{Name: info.Node, Version: info.Version, Address: v.Address, Cluster: v.ID, Node: info.Node}
	if i := slices.IndexFunc(v.Nodes, func(n api.NodeView) bool { return n.ID == info.Node }); i >= 0 {
		facts.Name = v.Nodes[i].Name
	}
	return facts, nil
}

// inspectNew describes a machine on which no agent is running.
func (m *thisMachine) inspectNew(ctx context.Context, s provision.Setup) (provision.Facts, error) {
	opt, err := m.newAgentOptions(s)
	if err != nil {
		return provision.Facts{}, err
	}
	facts := provision.Facts{Name: opt.NodeName, Version: m.Version, Listen: cmp.Or(opt.Listen, cluster.DefaultListen)}
	if facts.Name == "" {
		if facts.Name, err = os.Hostname(); err != nil {
			return facts, fmt.Errorf("read the host name: %w", err)
		}
	}
	address, err := cluster.Advertised(facts.Listen, opt.Advertise, s.Join)
	if err != nil {
		return facts, err
	}
	facts.Address = address.String()
	for _, c := range m.Examine(ctx, opt, false) {
		if c.Advice != "" && c.What != "start" { // Install adds the unit that this check looks for
			facts.Checks = append(facts.Checks, c)
		}
	}
	return facts, nil
}

// newAgentOptions parses the flags of a new agent. It returns ErrConflict if the machine belongs to a
// cluster, because a new agent would take over that node's data.
func (m *thisMachine) newAgentOptions(s provision.Setup) (AgentOptions, error) {
	opt, _, err := m.parseAgentFlags(s.Flags)
	if err != nil {
		return opt, holdfast.Errorf(holdfast.ErrInvalid, "agent flags: %w", err)
	}
	opt.DataDir = cmp.Or(opt.DataDir, defaultData)
	previous, err := m.installed()
	if err != nil {
		return opt, err
	}
	for _, dir := range []string{opt.DataDir, cmp.Or(previous.DataDir, defaultData)} {
		if hasCredentials(dir) {
			return opt, holdfast.Errorf(holdfast.ErrConflict, "the machine is a node with data in %s, but its agent is not running: "+
				"start it (systemctl start holdfast, or holdfast agent install) and check journalctl -u holdfast", dir)
		}
	}
	return opt, nil
}

// hasCredentials reports whether dataDir may belong to a node of a cluster.
func hasCredentials(dataDir string) bool {
	_, err := os.Stat(filepath.Join(dataDir, "cluster", cluster.CertFile))
	return !errors.Is(err, fs.ErrNotExist)
}

// Install implements provision.Machine.
func (m *thisMachine) Install(ctx context.Context, s provision.Setup) error {
	opt, err := m.newAgentOptions(s)
	if err != nil {
		return err
	}
	flags := s.Flags
	if s.Join != "" {
		flags = append(flags, "--join="+s.Join)
	}
	socket := m.agentSocket(opt)
	created := slices.DeleteFunc([]string{filepath.Dir(socket), opt.DataDir}, func(dir string) bool { return !isEmpty(dir) })
	_, hadGroup := api.GroupID()

	program, err := m.installProgram()
	if err != nil {
		return err
	}
	if err = m.install(ctx, agentUnit{program, flags, opt.DataDir, s.Token}, socket); err == nil {
		return nil
	}
	if log := agentLog(ctx); log != "" {
		err = fmt.Errorf("%w\nThe agent logged:\n%s", err, log)
	}
	// Stop the agent first, so that it cannot join after the following check.
	undo := systemctl(ctx, "stop", unitName)
	if s.Join != "" && hasCredentials(opt.DataDir) {
		return errors.Join(fmt.Errorf("%w\nThe machine has joined the cluster, so Holdfast stays installed", err), systemctl(ctx, "start", "--no-block", unitName))
	}
	if undo == nil {
		undo = m.revert(ctx, created, hadGroup)
	}
	if undo != nil {
		return fmt.Errorf("%w\nThe installation could not be reverted: %w", err, undo)
	}
	return fmt.Errorf("%w\nThe installation was reverted", err)
}

// revert removes the unit, the given directories, an uploaded binary, and the group unless it existed
// before.
func (m *thisMachine) revert(ctx context.Context, dirs []string, keepGroup bool) error {
	if err := m.removeUnit(ctx); err != nil && !errors.Is(err, holdfast.ErrNotFound) {
		return err
	}
	var errs []error
	for _, dir := range dirs {
		errs = append(errs, removeUnmounted(dir))
	}
	if _, ok := api.GroupID(); ok && !keepGroup {
		errs = append(errs, call(ctx, "groupdel", api.Group))
	}
	if m.uploaded {
		errs = append(errs, os.Remove(provision.Program))
	}
	return errors.Join(errs...)
}

// isEmpty reports whether dir is missing or has no entries.
func isEmpty(dir string) bool {
	entries, err := os.ReadDir(dir)
	return errors.Is(err, fs.ErrNotExist) || err == nil && len(entries) == 0
}

// installProgram installs this binary if it was uploaded, and returns its permanent path.
func (m *thisMachine) installProgram() (string, error) {
	self, err := os.Executable()
	if err != nil || !m.uploaded {
		return self, err
	}
	file, err := os.Open(self)
	if err != nil {
		return "", err
	}
	defer file.Close()
	if err = file.Sync(); err == nil {
		err = os.Link(self, provision.Program) // unlike a rename, it never replaces a file
	}
	if err == nil {
		err = durable.SyncDir(filepath.Dir(provision.Program))
	}
	if err != nil {
		return "", fmt.Errorf("install the binary: %w", err)
	}
	return provision.Program, nil
}

// agentLog returns the agent's last log lines, or "" if there are none.
func agentLog(ctx context.Context) string {
	out, _ := exec.CommandContext(ctx, "journalctl", "--quiet", "--boot", "--lines=5", "--output=cat", "_SYSTEMD_UNIT="+unitName).Output()
	lines := slices.Compact(strings.Split(strings.TrimSpace(string(out)), "\n")) // each restart repeats the error
	if lines[0] == "" {
		return ""
	}
	return "  " + strings.Join(lines, "\n  ")
}

// AddUser implements provision.Machine.
func (m *thisMachine) AddUser(ctx context.Context, r api.UserRequest) (api.UserGrant, error) {
	client, err := m.agent()
	if err != nil {
		return api.UserGrant{}, err
	}
	defer client.Close()
	return client.AddUser(ctx, r)
}
