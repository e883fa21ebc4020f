package cli

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/holdfast/holdfast/internal/network"
	"github.com/holdfast/holdfast/internal/volume"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// purge removes all apps, stops the agent and deletes its directories. It asks for confirmation
// unless force is set. A node must leave its cluster first, because the apps belong to the cluster.
func (a *app) purge(ctx context.Context, data string, force bool) error {
	if err := a.requireLocal("agent uninstall --purge"); err != nil {
		return err
	}
	if os.Geteuid() != 0 { // a member of the holdfast group could only remove the apps
		return holdfast.Errorf(holdfast.ErrForbidden, "only root may remove the agent: use sudo")
	}
	info, err := a.api().Info(ctx)
	if errors.Is(err, holdfast.ErrUnavailable) {
		if _, err := os.Stat(filepath.Join(data, removedFile)); err == nil {
			return a.purgeRemoved(ctx, data, force)
		}
		return fmt.Errorf("%w; the agent must be running to stop containers cleanly: start it first (systemctl start holdfast, or holdfast agent)", err)
	}
	if err != nil {
		return err
	}
	nodes, err := a.api().Nodes(ctx)
	if err != nil {
		return err
	}
	if len(nodes) > 1 {
		return holdfast.Errorf(holdfast.ErrConflict, "this node is part of a %d-node cluster, whose apps would be taken down: drain it (holdfast node drain), "+
			"remove it from another node (holdfast node rm), then run this command again", len(nodes))
	}
	apps, err := a.api().Apps(ctx)
	if err != nil {
		return err
	}
	volumes, err := a.api().Volumes(ctx)
	if err != nil {
		return err
	}
	var bytes int64
	for _, v := range volumes {
		bytes += v.SizeBytes
	}
	question := fmt.Sprintf("Take down %s and delete %s with %s of data, all snapshots, images, certificates and everything else in %s?",
		plural(len(apps), "app"), plural(len(volumes), "volume"), size(bytes), info.DataDir)
	if !force {
		if err := a.confirm(question); err != nil {
			return err
		}
	}
	for _, app := range apps {
		if err := a.down(ctx, app.Name, downFlags{}); err != nil {
			return err
		}
	}
	if err := a.stopAndUninstall(ctx); err != nil {
		return err
	}
	return a.deleteAll(ctx, info.DataDir, info.RunDir)
}

// removedFile marks the data directory of a node that was removed from its cluster. Its agent has
// stopped everything and no longer starts.
const removedFile = "removed"

func (a *app) purgeRemoved(ctx context.Context, data string, force bool) error {
	run := filepath.Dir(a.socketPath())
	if filepath.Base(a.socketPath()) != "api.sock" { // a custom socket's directory may hold unrelated files
		return usage("no agent is listening on %s, and that is not an agent socket name: use the api.sock in the agent's --run directory", a.socketPath())
	}
	if !force {
		question := fmt.Sprintf("This machine was removed from its cluster. Delete its volumes, snapshots, images and everything else in %s and %s?", data, run)
		if err := a.confirm(question); err != nil {
			return err
		}
	}
	if err := a.stopAndUninstall(ctx); err != nil {
		return err
	}
	return a.deleteAll(ctx, data, run)
}

func (a *app) deleteAll(ctx context.Context, data, run string) error {
	err := errors.Join(removeUnmounted(run), removeUnmounted(data))
	if a.socketPath() == defaultSocket { // otherwise this is not the machine's main agent
		err = errors.Join(err, network.LeaveFirewalld())
		if _, ok := api.GroupID(); ok {
			err = errors.Join(err, call(ctx, "groupdel", api.Group))
		}
	}
	if err != nil {
		return fmt.Errorf("the agent has stopped, but cleanup is incomplete: %w", err)
	}
	a.printf("removed %s and %s\n", data, run)
	if self, err := os.Executable(); err == nil {
		a.printf("the binary was kept; to remove it: rm %s\n", self)
	}
	return nil
}

// stopAndUninstall stops the agent and removes its systemd unit, if any.
func (a *app) stopAndUninstall(ctx context.Context) error {
	if _, err := os.Stat(a.unitPath()); err == nil && a.socketPath() == defaultSocket {
		if err := a.removeUnit(ctx); err != nil {
			return err
		}
	}
	if err := a.stopAgent(ctx); err != nil && !errors.Is(err, holdfast.ErrUnavailable) {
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
