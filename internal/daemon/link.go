package daemon

import (
	"context"
	"log/slog"
	"net/netip"
	"os/exec"
	"path/filepath"
	"strconv"
	"syscall"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/network"
	"github.com/holdfast/holdfast/internal/network/wireguard"
	"github.com/holdfast/holdfast/internal/sys/logfile"
)

func (cfg Config) network() network.Config {
	return network.Config{
		Log: cfg.Log, KeyFile: filepath.Join(cfg.DataDir, "wireguard.key"), StartTunnel: cfg.startTunnel,
	}
}

// link is what this node says of its part in the cluster's network. One that others do not reach has none.
func (cfg Config) link(address netip.Addr) (holdfast.Link, error) {
	if !address.IsValid() {
		return holdfast.Link{}, nil
	}
	l := network.LinkOf(address)
	l.Mode = cfg.Network
	var err error
	l.Key, err = network.PublicKey(cfg.network().KeyFile)
	return l, err
}

// startTunnel runs `holdfast tunnel` detached: connections over it must outlive the agent. It ends with its link.
func (cfg Config) startTunnel(link string, mtu int) error {
	cmd := exec.Command("/proc/self/exe", "tunnel", link, strconv.Itoa(mtu))
	release, err := logfile.Attach(cmd, filepath.Join(cfg.DataDir, "tunnel.log"))
	if err != nil {
		return err
	}
	defer release()
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := cmd.Start(); err != nil {
		return err
	}
	go func() { _ = cmd.Wait() }() // its log says why it ended
	return nil
}

// RunTunnel is WireGuard's process on kernels that have none: it serves link until ctx ends or the link is deleted.
func RunTunnel(ctx context.Context, link string, mtu int) error {
	return wireguard.Serve(ctx, link, mtu, slog.Default())
}
