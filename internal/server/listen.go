package server

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/sys/pidfd"
)

// Listen makes the unix socket at path, with its directory, for root (and the user who runs this) alone: by mode 0600
// and by asking the kernel who connects. A socket that nobody answers on is replaced. ErrConflict when somebody does.
func Listen(path string) (net.Listener, error) { return ListenFor(os.Geteuid(), path) }

// ListenFor is Listen for a socket that is user's: root, that user and the one who runs this may connect, if they reach its directory.
func ListenFor(user int, path string) (net.Listener, error) { return listen(path, user, noGroup) }

// ListenForGroup is Listen for a socket that the members of a group may use, too, and reach: they may enter its directory.
func ListenForGroup(group int, path string) (net.Listener, error) {
	l, err := listen(path, os.Geteuid(), group)
	if err != nil {
		return nil, err
	}
	if err := letIn(group, filepath.Dir(path)); err != nil {
		return nil, errors.Join(err, l.Close())
	}
	return l, nil
}

// letIn lets a group enter a directory, unless all may. It does not let it see what is there.
func letIn(group int, dir string) error {
	info, err := os.Stat(dir)
	if err == nil && info.Mode()&0o001 == 0 {
		err = errors.Join(os.Chown(dir, -1, group), os.Chmod(dir, info.Mode()&^0o070|0o010))
	}
	if err != nil {
		return fmt.Errorf("let group %d reach the socket: %w", group, err)
	}
	return nil
}

// noGroup is no group's ID, and leaves a file's group as it is.
const noGroup = -1

func listen(path string, user, group int) (net.Listener, error) {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return nil, fmt.Errorf("make directory of socket: %w", err)
	}
	if conn, err := net.Dial("unix", path); err == nil {
		_ = conn.Close()
		return nil, holdfast.Errorf(holdfast.ErrConflict, "another agent answers on %s", path)
	}
	if err := removeSocket(path); err != nil {
		return nil, err
	}
	l, err := net.Listen("unix", path)
	if err != nil {
		return nil, fmt.Errorf("listen: %w", err)
	}
	mode := os.FileMode(0o600)
	if group != noGroup {
		mode = 0o660
	}
	if err := os.Lchown(path, user, group); err != nil {
		_ = l.Close()
		return nil, fmt.Errorf("give socket to user %d and group %d: %w", user, group, err)
	}
	if err := os.Chmod(path, mode); err != nil {
		_ = l.Close()
		return nil, fmt.Errorf("restrict socket: %w", err)
	}
	return privateListener{l, user, group}, nil
}

// removeSocket removes what a former agent left; never anything but a socket.
func removeSocket(path string) error {
	info, err := os.Lstat(path)
	if os.IsNotExist(err) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("look at socket: %w", err)
	}
	if info.Mode().Type() != os.ModeSocket {
		return holdfast.Errorf(holdfast.ErrConflict, "%s is there and is no socket", path)
	}
	if err := os.Remove(path); err != nil {
		return fmt.Errorf("remove old socket: %w", err)
	}
	return nil
}

// privateListener drops connections of users who are neither root, nor user, nor our own, nor in group.
type privateListener struct {
	net.Listener
	user, group int
}

func (l privateListener) Accept() (net.Conn, error) {
	for {
		conn, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		if l.trusts(conn) {
			return conn, nil
		}
		_ = conn.Close()
	}
}

func (l privateListener) trusts(conn net.Conn) bool {
	cred, err := pidfd.Peer(conn)
	if err != nil {
		return false
	}
	if cred.Uid == 0 || int(cred.Uid) == l.user || int(cred.Uid) == os.Geteuid() || int(cred.Gid) == l.group {
		return true
	}
	if l.group == noGroup {
		return false
	}
	groups, err := pidfd.PeerGroups(conn)
	return err == nil && slices.Contains(groups, uint32(l.group))
}
