package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/agent/config"
	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/provision"
	"github.com/holdfast/holdfast/internal/sys/durable"
	"github.com/holdfast/holdfast/internal/sys/filelock"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// provisionCommand is the remote side of node add.
func provisionCommand(cli *command.CLI) *cobra.Command {
	m := thisMachine{CLI: cli}
	cmd := &cobra.Command{
		Use: "provision", Short: "Serve holdfast node add on standard input and output", Hidden: true, Args: command.Args(0, 0),
		RunE: func(cmd *cobra.Command, _ []string) error {
			// Writing to a broken connection would kill this process in the middle of an installation.
			out := cli.Stdout
			cli.Stdout, cli.Stderr = io.Discard, io.Discard
			cli.ContextFlag = command.LocalContext // root may have selected a context on this machine
			return provision.Serve(context.WithoutCancel(cmd.Context()), &m, cli.Stdin, out)
		},
	}
	cmd.Flags().BoolVar(&m.uploaded, "uploaded", false, "this binary is a temporary copy that has to be installed")
	return cmd
}

// thisMachine implements provision.Machine.
type thisMachine struct {
	*command.CLI
	uploaded bool
	lock     *os.File // held until the process exits
}

// provisionLock is locked by the process that serves node add.
const provisionLock = "/run/holdfast-provision.lock"

// acquire excludes other runs of node add. An interrupted run may still be installing or reverting.
func (m *thisMachine) acquire() error {
	if m.lock != nil {
		return nil
	}
	file, err := os.OpenFile(provisionLock, os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return err
	}
	if filelock.TryLock(file) != nil {
		file.Close()
		return holdfast.Errorf(holdfast.ErrConflict, "another holdfast node add is working on this machine, or the machine is given twice: wait for it to finish")
	}
	m.lock = file
	return nil
}

// errAgentStopped means that the machine is a node whose agent does not respond.
var errAgentStopped = holdfast.Errorf(holdfast.ErrConflict, "its agent is not running")

// restartTime is how long Inspect waits for an agent. An agent restarts when its role changes.
const restartTime = 20 * time.Second

// agent returns a client for the installed agent's socket. The caller closes it.
func (m *thisMachine) agent() (*api.Client, error) {
	opt, err := InstalledOptions(m.CLI)
	if err != nil {
		return nil, err
	}
	return api.Dial(agentSocket(m.CLI, opt)), nil
}

// Inspect implements provision.Machine.
func (m *thisMachine) Inspect(ctx context.Context, s provision.Setup) (provision.Facts, error) {
	if err := m.acquire(); err != nil {
		return provision.Facts{}, err
	}
	waiting, cancel := context.WithTimeout(ctx, restartTime)
	defer cancel()
	for {
		facts, err := m.inspect(ctx, s)
		if !errors.Is(err, errAgentStopped) && !errors.Is(err, holdfast.ErrUnavailable) || pause.For(waiting, 200*time.Millisecond) != nil {
			return facts, err
		}
	}
}

func (m *thisMachine) inspect(ctx context.Context, s provision.Setup) (provision.Facts, error) {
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
func (m *thisMachine) newAgentOptions(s provision.Setup) (config.Agent, error) {
	opt, _, err := ParseFlags(m.CLI, s.Flags)
	if err != nil {
		return opt, holdfast.Errorf(holdfast.ErrInvalid, "agent flags: %w", err)
	}
	opt.DataDir = cmp.Or(opt.DataDir, defaultData)
	previous, err := InstalledOptions(m.CLI)
	if err != nil {
		return opt, err
	}
	previous.DataDir = cmp.Or(previous.DataDir, defaultData)
	for _, dir := range []string{opt.DataDir, previous.DataDir} {
		if hasCredentials(dir) {
			return opt, fmt.Errorf("the machine is a node with data in %s, but %w: start it (systemctl start holdfast) and check journalctl -u holdfast", dir, errAgentStopped)
		}
	}
	if volumes := filepath.Join(previous.DataDir, "volumes"); filepath.Clean(opt.DataDir) != filepath.Clean(previous.DataDir) && !isEmpty(volumes) {
		return opt, holdfast.Errorf(holdfast.ErrConflict, "the machine has volumes in %s, which the new agent would not use: add it with `-- --data %s`, or move them away",
			volumes, previous.DataDir)
	}
	return opt, nil
}

// hasCredentials reports whether dataDir may belong to a node of a cluster.
func hasCredentials(dataDir string) bool {
	_, err := os.Stat(filepath.Join(dataDir, "cluster", cluster.CertFile))
	return !errors.Is(err, fs.ErrNotExist)
}

// Install implements provision.Machine. The installation is final once the agent has credentials,
// because a cluster then counts on this node. Until then the agent has started nothing else.
func (m *thisMachine) Install(ctx context.Context, s provision.Setup) error {
	if err := m.acquire(); err != nil {
		return err
	}
	opt, err := m.newAgentOptions(s)
	if err != nil {
		return err
	}
	unit := agentUnit{flags: s.Flags, dataDir: opt.DataDir, token: s.Token}
	if s.Join != "" {
		unit.flags = append(unit.flags, "--join="+s.Join)
	}
	socket := agentSocket(m.CLI, opt)
	before, err := m.record(opt.DataDir, filepath.Dir(socket))
	if err == nil {
		unit.program, err = m.installProgram()
		before.program = err == nil && m.uploaded
	}
	if err == nil {
		if err = install(ctx, m.CLI, unit, socket); err == nil {
			return nil
		}
	}
	if _, statErr := os.Stat(unitPath(m.CLI)); statErr == nil {
		// Stop the agent first, so that it cannot get credentials after the following check.
		if stopErr := systemctl(ctx, "stop", UnitName); stopErr != nil {
			return fmt.Errorf("%w\nThe installation could not be reverted: %w", err, stopErr)
		}
	}
	if hasCredentials(opt.DataDir) {
		err = fmt.Errorf("%w\nThe machine is already a node of the cluster, so Holdfast stays installed and systemd keeps restarting the agent", err)
		return errors.Join(err, systemctl(ctx, "start", "--no-block", UnitName))
	}
	if revertErr := m.revert(ctx, before); revertErr != nil {
		return fmt.Errorf("%w\nThe installation could not be reverted: %w", err, revertErr)
	}
	return fmt.Errorf("%w\nThe installation was reverted", err)
}

// undoRecord holds what is needed to revert an installation.
type undoRecord struct {
	dirs    map[string]fs.FileInfo // directories that the installation created
	files   map[string][]byte      // the previous unit and its token file
	group   bool                   // whether the installation creates the group
	program bool                   // whether it installed the binary
}

// record saves the previous unit and creates those of dirs that are missing.
func (m *thisMachine) record(dirs ...string) (undoRecord, error) {
	_, hasGroup := api.GroupID()
	r := undoRecord{dirs: map[string]fs.FileInfo{}, files: map[string][]byte{}, group: !hasGroup}
	for _, path := range []string{unitPath(m.CLI), tokenPath(m.CLI)} {
		if text, err := os.ReadFile(path); err == nil {
			r.files[path] = text
		}
	}
	for _, dir := range dirs {
		if os.Mkdir(dir, 0o700) != nil {
			continue // it exists, or the agent creates it with its parents; either way it is never deleted
		}
		info, err := os.Lstat(dir)
		if err != nil {
			return r, err
		}
		r.dirs[dir] = info
	}
	return r, nil
}

// revert undoes an installation whose agent is stopped.
func (m *thisMachine) revert(ctx context.Context, r undoRecord) error {
	if err := removeUnit(ctx, m.CLI); err != nil && !errors.Is(err, holdfast.ErrNotFound) {
		return err
	}
	errs := []error{os.RemoveAll(tokenPath(m.CLI))}
	for path, text := range r.files {
		mode := os.FileMode(0o600)
		if path == unitPath(m.CLI) {
			mode = 0o644
		}
		errs = append(errs, durable.WriteMode(path, text, mode))
	}
	for dir, created := range r.dirs {
		// Starting the unit may have mounted a disk with other data at this path.
		if now, err := os.Lstat(dir); err == nil && os.SameFile(created, now) {
			errs = append(errs, removeUnmounted(dir))
		}
	}
	if _, ok := api.GroupID(); ok && r.group {
		errs = append(errs, call(ctx, "groupdel", api.Group))
	}
	if r.program {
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

// AddUser implements provision.Machine.
func (m *thisMachine) AddUser(ctx context.Context, r api.UserRequest) (api.UserGrant, error) {
	client, err := m.agent()
	if err != nil {
		return api.UserGrant{}, err
	}
	defer client.Close()
	return client.AddUser(ctx, r)
}
