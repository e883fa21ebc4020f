package agent

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/cli/output"
	"github.com/holdfast/holdfast/internal/network"
	"github.com/holdfast/holdfast/internal/volume"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// purgeNode removes all apps, stops the agent and deletes its directories. It asks for confirmation
// unless force is set. A node must leave its cluster first, because the apps belong to the cluster.
func purgeNode(ctx context.Context, cli *command.CLI, data string, force bool, down DownFunc) error {
	if err := cli.RequireLocal("agent uninstall --purge"); err != nil {
		return err
	}
	if os.Geteuid() != 0 { // a member of the holdfast group could only remove the apps
		return holdfast.Errorf(holdfast.ErrForbidden, "only root may remove the agent: use sudo")
	}
	info, err := cli.API().Info(ctx)
	if errors.Is(err, holdfast.ErrUnavailable) {
		if _, err := os.Stat(filepath.Join(data, removedFile)); err == nil {
			return purgeRemoved(ctx, cli, data, force)
		}
		return fmt.Errorf("%w; the agent must be running to stop containers cleanly: start it first (systemctl start holdfast, or holdfast agent)", err)
	}
	if err != nil {
		return err
	}
	nodes, err := cli.API().Nodes(ctx)
	if err != nil {
		return err
	}
	if len(nodes) > 1 {
		return holdfast.Errorf(holdfast.ErrConflict, "this node is part of a %d-node cluster, whose apps would be taken down: drain it (holdfast node drain), "+
			"remove it from another node (holdfast node rm), then run this command again", len(nodes))
	}
	apps, err := cli.API().Apps(ctx)
	if err != nil {
		return err
	}
	volumes, err := cli.API().Volumes(ctx)
	if err != nil {
		return err
	}
	var bytes int64
	for _, v := range volumes {
		bytes += v.SizeBytes
	}
	question := fmt.Sprintf("Take down %s and delete %s with %s of data, all snapshots, images, certificates and everything else in %s?",
		output.Plural(len(apps), "app"), output.Plural(len(volumes), "volume"), output.Size(bytes), info.DataDir)
	if !force {
		if err := cli.Confirm(question); err != nil {
			return err
		}
	}
	for _, app := range apps {
		if err := down(ctx, cli, app.Name); err != nil {
			return err
		}
	}
	if err := stopAndUninstall(ctx, cli); err != nil {
		return err
	}
	return deleteAll(ctx, cli, info.DataDir, info.RunDir)
}

// removedFile marks the data directory of a node that was removed from its cluster. Its agent has
// stopped everything and no longer starts.
const removedFile = "removed"

func purgeRemoved(ctx context.Context, cli *command.CLI, data string, force bool) error {
	run := filepath.Dir(cli.SocketPath())
	if filepath.Base(cli.SocketPath()) != "api.sock" { // a custom socket's directory may hold unrelated files
		return command.Usagef("no agent is listening on %s, and that is not an agent socket name: use the api.sock in the agent's --run directory", cli.SocketPath())
	}
	if !force {
		question := fmt.Sprintf("This machine was removed from its cluster. Delete its volumes, snapshots, images and everything else in %s and %s?", data, run)
		if err := cli.Confirm(question); err != nil {
			return err
		}
	}
	if err := stopAndUninstall(ctx, cli); err != nil {
		return err
	}
	return deleteAll(ctx, cli, data, run)
}

func deleteAll(ctx context.Context, cli *command.CLI, data, run string) error {
	err := errors.Join(removeUnmounted(run), removeUnmounted(data))
	if cli.SocketPath() == command.DefaultSocket { // otherwise this is not the machine's main agent
		err = errors.Join(err, network.LeaveFirewalld())
		if _, ok := api.GroupID(); ok {
			err = errors.Join(err, call(ctx, "groupdel", api.Group))
		}
	}
	if err != nil {
		return fmt.Errorf("the agent has stopped, but cleanup is incomplete: %w", err)
	}
	cli.Printf("removed %s and %s\n", data, run)
	if self, err := os.Executable(); err == nil {
		cli.Printf("the binary was kept; to remove it: rm %s\n", self)
	}
	return nil
}

// stopAndUninstall stops the agent and removes its systemd unit, if any.
func stopAndUninstall(ctx context.Context, cli *command.CLI) error {
	if _, err := os.Stat(unitPath(cli)); err == nil && cli.SocketPath() == command.DefaultSocket {
		if err := removeUnit(ctx, cli); err != nil {
			return err
		}
	}
	if err := stopAgent(ctx, cli); err != nil && !errors.Is(err, holdfast.ErrUnavailable) {
		return err
	}
	return nil
}

// removeUnmounted deletes a directory tree, except for anything mounted in it. If dir is itself a mount
// point, it is left empty.
func removeUnmounted(dir string) error {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	for _, e := range entries {
		if err := volume.RemoveTree(filepath.Join(dir, e.Name())); err != nil {
			return err
		}
	}
	os.Remove(dir) //nolint:errcheck // it may be a mount
	return nil
}
