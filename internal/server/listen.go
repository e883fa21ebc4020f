package server

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"

	"github.com/holdfast/holdfast/internal/sys/pidfd"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Listen creates a Unix socket and its directory. Only root and the current user may connect, as enforced by mode 0600
// and peer credentials. It replaces a stale socket, and returns ErrConflict if the socket is in use.
func Listen(path string) (net.Listener, error) { return ListenFor(os.Geteuid(), path) }

// ListenFor is like Listen, but the socket is owned by user, who may also connect if the directory is accessible.
func ListenFor(user int, path string) (net.Listener, error) { return listen(path, user, noGroup) }

// ListenForGroup is like Listen, but the members of a group may also enter the directory and connect.
func ListenForGroup(group int, path string) (net.Listener, error) {
	l, err := listen(path, os.Geteuid(), group)
	if err != nil {
		return nil, err
	}
	if err := grantGroupAccess(group, filepath.Dir(path)); err != nil {
		return nil, errors.Join(err, l.Close())
	}
	return l, nil
}

// grantGroupAccess lets a group enter a directory, without listing it. It does nothing if all users may enter.
func grantGroupAccess(group int, dir string) error {
	info, err := os.Stat(dir)
	if err == nil && info.Mode()&0o001 == 0 {
		err = errors.Join(os.Chown(dir, -1, group), os.Chmod(dir, info.Mode()&^0o070|0o010))
	}
	if err != nil {
		return fmt.Errorf("give group %d access to the socket: %w", group, err)
	}
	return nil
}

// noGroup is the group ID that leaves a file's group unchanged.
const noGroup = -1

func listen(path string, user, group int) (net.Listener, error) {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return nil, fmt.Errorf("create socket directory: %w", err)
	}
	if conn, err := net.Dial("unix", path); err == nil {
		_ = conn.Close()
		return nil, holdfast.Errorf(holdfast.ErrConflict, "another agent is listening on %s", path)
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
		return nil, fmt.Errorf("change socket owner to user %d and group %d: %w", user, group, err)
	}
	if err := os.Chmod(path, mode); err != nil {
		_ = l.Close()
		return nil, fmt.Errorf("restrict socket: %w", err)
	}
	return privateListener{l, user, group}, nil
}

// removeSocket removes a socket left by an earlier agent. It never removes another kind of file.
func removeSocket(path string) error {
	info, err := os.Lstat(path)
	if os.IsNotExist(err) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("stat socket: %w", err)
	}
	if info.Mode().Type() != os.ModeSocket {
		return holdfast.Errorf(holdfast.ErrConflict, "%s exists and is not a socket", path)
	}
	if err := os.Remove(path); err != nil {
		return fmt.Errorf("remove old socket: %w", err)
	}
	return nil
}

// privateListener accepts connections only from root, the current user, user, and members of group.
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
