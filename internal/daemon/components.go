package daemon

import (
	"net/netip"
	"os/exec"
	"path/filepath"
	"strconv"
	"syscall"

	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/container/native"
	"github.com/holdfast/holdfast/internal/container/supervisor"
	"github.com/holdfast/holdfast/internal/container/vm"
	"github.com/holdfast/holdfast/internal/drill"
	"github.com/holdfast/holdfast/internal/gateway/gatewayproc"
	"github.com/holdfast/holdfast/internal/gateway/ingress"
	"github.com/holdfast/holdfast/internal/image/manager"
	"github.com/holdfast/holdfast/internal/membership"
	"github.com/holdfast/holdfast/internal/network"
	"github.com/holdfast/holdfast/internal/session/sessionproc"
	"github.com/holdfast/holdfast/internal/store/stateview"
	"github.com/holdfast/holdfast/internal/sys/logfile"
	"github.com/holdfast/holdfast/internal/upgrade"
	"github.com/holdfast/holdfast/internal/volume/backup"
	"github.com/holdfast/holdfast/internal/volume/storage"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// The methods in this file derive each component's configuration from the agent's.

func (cfg Config) membership(nodeID string) membership.Config {
	c := membership.Config{
		NodeID: nodeID, NodeName: cfg.NodeName, Version: Version, DataDir: cfg.DataDir,
		EpochFile: cfg.epochFile(), SessionDir: cfg.sessionStore().Dir(),
		Join: cfg.Join, Token: cfg.Token, Members: cfg.Members, Etcd: cfg.externalEtcd(),
		NodePaths: []string{manager.PeerPath, unroutedPath, reachesPath, backup.Path}, WorkerView: stateview.Worker, Log: cfg.Log,
	}
	c.Enrolled = func() error { return cfg.gateway().InstallKey(c.ClusterDir()) }
	return c
}

func (cfg Config) advertised() (netip.AddrPort, error) {
	return cluster.Advertised(cfg.Listen, cfg.Advertise, cfg.Join)
}

func (cfg Config) gateway() gatewayproc.Config {
	return gatewayproc.Config{
		DataDir: cfg.DataDir, RunDir: cfg.RunDir, CgroupParent: cfg.CgroupParent, Version: Version,
		HTTP: cfg.HTTP, HTTPS: cfg.HTTPS, HTTP3: cfg.HTTP3, ACME: cfg.ACME, Resolvers: cfg.Resolvers, Proxies: cfg.Proxies,
		AccessLog: cfg.AccessLog, OTLPEndpoint: cfg.OTLPEndpoint, TraceSample: cfg.TraceSample,
		HoldFor: cfg.HoldFor, ClientConns: cfg.ClientConns, Log: cfg.Log,
	}
}

func (cfg Config) sessionStore() sessionproc.Config {
	return sessionproc.Config{DataDir: cfg.DataDir, RunDir: cfg.RunDir, CgroupParent: cfg.CgroupParent, Version: Version, Log: cfg.Log}
}

func (cfg Config) storage() storage.Config {
	return storage.Config{
		DataDir: cfg.DataDir, RunDir: cfg.RunDir, VolumeDir: cfg.dir("volumes"), ListenFile: cfg.sessionStore().ListenFile(),
		CgroupParent: cfg.CgroupParent, Version: Version, Log: cfg.Log,
	}
}

func (cfg Config) keepalived() *ingress.Keepalived {
	return &ingress.Keepalived{Dir: filepath.Join(cfg.RunDir, "keepalived"), CgroupParent: cfg.CgroupParent}
}

func (cfg Config) upgrade() upgrade.Config {
	return upgrade.Config{DataDir: cfg.DataDir, Version: Version, Timeout: cfg.Trial, Log: cfg.Log}
}

func (cfg Config) drill() drill.Config {
	return drill.Config{
		SessionSocket: cfg.sessionStore().AdminSocket(), GatewaySocket: cfg.gateway().Home().Socket(), StorageSocket: cfg.storage().AdminSocket(),
		EpochFile: cfg.epochFile(), Supervisor: cfg.supervisor(), Keepalived: cfg.keepalived(), Log: cfg.Log,
	}
}

// epochFile stores the epoch of the node's lease for the next agent of this boot.
func (cfg Config) epochFile() string { return filepath.Join(cfg.RunDir, "epoch.json") }

func (cfg Config) supervisor() supervisor.Config {
	return supervisor.Config{Runtime: native.Config{
		Dir: cfg.dir("containers"), RunDir: filepath.Join(cfg.RunDir, "containers"), CgroupParent: cfg.CgroupParent, Log: cfg.Log,
	}}
}

func (cfg Config) network() network.Config {
	return network.Config{
		Log: cfg.Log, KeyFile: filepath.Join(cfg.DataDir, "wireguard.key"), StartTunnel: cfg.startTunnel, AbortInVM: vm.Abort,
	}
}

// link returns the node's settings for the cluster network. A node without an address has none.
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

// startTunnel runs `holdfast tunnel` detached, because connections over it must outlive the agent.
// The process exits when its link is deleted.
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
	go func() { _ = cmd.Wait() }() // its log says why it exited
	return nil
}
