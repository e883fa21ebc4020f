package gatewayproc

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/agent"
	"github.com/holdfast/holdfast/internal/agent/datadir"
	"github.com/holdfast/holdfast/internal/agent/subprocess"
	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/server"
	"github.com/holdfast/holdfast/internal/sys/durable"
)

// gatewayUser is the gateway's user and group ID. It is the first ID after the range that
// containers are mapped to (native.Config), so it belongs to no container and to no user of the
// machine.
const gatewayUser = 0x70000000 + 4094*65536

// Home is the gateway's two directories, for persistent data and for sockets.
//
// The gateway parses untrusted input, so it runs as its own user. The agent's directories belong to
// root and may have parents that other users cannot enter, so the gateway receives its own as open
// descriptors. It can write only to its sockets and its key.
type Home struct{ data, run string }

// Home returns the gateway's directories as the agent sees them.
func (cfg Config) Home() Home {
	return Home{cfg.dir("gateway"), filepath.Join(cfg.RunDir, "gateway")}
}

// ownHome is the Home as the gateway's process sees it: the descriptors that startGateway passes.
var ownHome = Home{"/proc/self/fd/3", "/proc/self/fd/4"}

func (h Home) key() string { return filepath.Join(h.data, "gateway.key") } // encrypts what gateways keep in the state

func (h Home) roots() string { return filepath.Join(h.data, "acme-ca.pem") }

// Sites returns the directory of static sites.
func (h Home) Sites() string { return filepath.Join(h.data, "sites") }

// StoreSocket returns the socket at which the agent serves the state to the gateway.
func (h Home) StoreSocket() string { return filepath.Join(h.run, "store.sock") }

// own is where the gateway creates its sockets. The agent creates nothing there, because a
// compromised gateway could trick it into changing another file.
func (h Home) own() string { return filepath.Join(h.run, "own") }

// Socket returns the path of the gateway's admin socket.
func (h Home) Socket() string { return filepath.Join(h.own(), "gateway.sock") }

// handover is where a gateway waits for its successor.
func (h Home) handover() string { return filepath.Join(h.own(), "handover.sock") }

// MakeHome creates the gateway's directories if necessary.
func (cfg Config) MakeHome() error {
	h := cfg.Home()
	if cfg.InPod {
		return errors.Join(os.MkdirAll(h.Sites(), 0o750), os.MkdirAll(h.own(), 0o700), cfg.copyFiles())
	}
	for _, dir := range []struct {
		path string
		user int
		mode os.FileMode
	}{{h.data, 0, 0o750}, {h.run, 0, 0o750}, {h.own(), gatewayUser, 0o700}, {h.Sites(), 0, 0o750}} {
		err := os.MkdirAll(dir.path, 0o700)
		if err = errors.Join(err, os.Lchown(dir.path, dir.user, gatewayUser), os.Chmod(dir.path, dir.mode)); err != nil {
			return fmt.Errorf("create the gateway's directory: %w", err)
		}
	}
	if err := cfg.migrateHome(); err != nil {
		return fmt.Errorf("move the gateway's files: %w", err)
	}
	return nil
}

// InstallKey gives the gateway a copy of the cluster's gateway key.
func (cfg Config) InstallKey(clusterDir string) error {
	key, err := cluster.ReadGatewayKey(clusterDir)
	if err != nil {
		return err
	}
	path := cfg.Home().key()
	if had, err := os.ReadFile(path); err != nil || !bytes.Equal(had, key) {
		if err := durable.Write(path, key); err != nil {
			return fmt.Errorf("copy the gateway key: %w", err)
		}
	}
	if cfg.InPod {
		return nil
	}
	return os.Lchown(path, gatewayUser, gatewayUser)
}

// migrateHome moves the files that gateways kept in the agent's directories when they ran as root.
// It leaves symlinks for a gateway that still runs, and for a rollback. It can be deleted, with the
// link in ListenStore, one minor release after the first that has it.
func (cfg Config) migrateHome() error {
	for _, f := range []struct{ dir, from, to string }{
		{cfg.DataDir, "gateway.key", "gateway/gateway.key"},
		{cfg.DataDir, "sites", "gateway/sites"},
		{cfg.RunDir, "gateway.sock", "gateway/own/gateway.sock"},
		{cfg.RunDir, "handover.sock", "gateway/own/handover.sock"},
	} {
		from, to := filepath.Join(f.dir, f.from), filepath.Join(f.dir, f.to)
		info, err := os.Lstat(from)
		switch {
		case err == nil && info.Mode().Type() == fs.ModeSymlink:
			continue
		case err == nil:
			err = moveToGateway(from, to, info.IsDir())
		case errors.Is(err, fs.ErrNotExist):
			err = nil
		}
		if err == nil {
			err = os.Symlink(f.to, from)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// moveToGateway makes a file or directory accessible to the gateway's user, and then moves it.
func moveToGateway(from, to string, isDir bool) (err error) {
	if !isDir {
		err = os.Lchown(from, gatewayUser, gatewayUser)
	} else if err = agent.MakeReadable(from); err == nil {
		err = os.RemoveAll(to)
	}
	if err != nil {
		return err
	}
	return os.Rename(from, to)
}

// ListenStore opens the socket through which the gateway follows the state.
func (cfg Config) ListenStore() (net.Listener, error) {
	at := cfg.Home().StoreSocket()
	l, err := server.ListenFor(gatewayUser, at)
	if err != nil {
		return nil, err
	}
	former := filepath.Join(cfg.RunDir, "store.sock") // see migrateHome
	if err := os.Remove(former); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, errors.Join(err, l.Close())
	}
	if err := os.Link(at, former); err != nil {
		return nil, errors.Join(err, l.Close())
	}
	return l, nil
}

// copyFiles copies the node ID and the ACME roots to the gateway's directory.
func (cfg Config) copyFiles() error {
	h := cfg.Home()
	copies := map[string]string{filepath.Join(h.data, datadir.NodeIDFile): cfg.dir(datadir.NodeIDFile)}
	if cfg.ACME.CA != "" {
		copies[h.roots()] = cfg.ACME.CA
	}
	for to, from := range copies {
		text, err := os.ReadFile(from)
		if err != nil {
			return fmt.Errorf("read a file for the gateway: %w", err)
		}
		if had, err := os.ReadFile(to); err == nil && bytes.Equal(had, text) {
			continue // a full disk must not keep the gateway from starting
		}
		if err := durable.WriteMode(to, text, 0o644); err != nil { // neither is a secret
			return fmt.Errorf("copy a file for the gateway: %w", err)
		}
	}
	return nil
}

// startGateway starts cmd as the gateway's user, in its directories.
func (cfg Config) startGateway(cmd *exec.Cmd) error {
	if err := cfg.copyFiles(); err != nil {
		return err
	}
	h := cfg.Home()
	for _, dir := range []string{h.data, h.run} {
		fd, err := unix.Open(dir, unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
		if err != nil {
			return fmt.Errorf("open %s: %w", dir, err)
		}
		f := os.NewFile(uintptr(fd), dir)
		defer f.Close()
		cmd.ExtraFiles = append(cmd.ExtraFiles, f)
	}
	cmd.SysProcAttr.Credential = &syscall.Credential{Uid: gatewayUser, Gid: gatewayUser}
	cmd.SysProcAttr.AmbientCaps = []uintptr{unix.CAP_NET_BIND_SERVICE}
	if has, err := unix.PrctlRetInt(unix.PR_CAPBSET_READ, unix.CAP_NET_RAW, 0, 0, 0); err == nil && has == 1 { // some containers lack it
		cmd.SysProcAttr.AmbientCaps = append(cmd.SysProcAttr.AmbientCaps, unix.CAP_NET_RAW) // to connect from the client's address; see epoll.Origin
	}
	err := subprocess.StartConfined(cmd)
	if errors.Is(err, fs.ErrPermission) {
		program, _ := os.Executable()
		return fmt.Errorf("the gateway's user %d may not execute this binary: chmod a+rx %s (%w)", gatewayUser, program, err)
	}
	return err
}
