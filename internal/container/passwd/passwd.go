//go:build linux

// Package passwd looks up users and groups in a container's /etc/passwd and /etc/group. The files are untrusted. Its functions take
// a descriptor of the container's root directory, and resolve symbolic links as the container would.
//
// May import only package holdfast, sys/openat and libraries.
package passwd

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/sys/openat"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// User is the identity of a process, in container IDs.
type User struct {
	UID, GID uint32
	Groups   []uint32
	Home     string
}

// Lookup resolves who (name|uid[:name|gid]) in the container's /etc/passwd and /etc/group. The
// supplementary groups are those in extra plus, if who names no group, the user's memberships.
func Lookup(root int, who string, extra []string) (User, error) {
	name, groupName, hasGroup := strings.Cut(who, ":")
	u, err := findUser(root, name)
	if err != nil {
		return User{}, err
	}
	if hasGroup {
		if u.GID, err = findGroup(root, groupName); err != nil {
			return User{}, err
		}
		u.Groups = nil
	}
	for _, g := range extra {
		gid, err := findGroup(root, g)
		if err != nil {
			return User{}, err
		}
		u.Groups = append(u.Groups, gid)
	}
	slices.Sort(u.Groups)
	u.Groups = slices.Compact(u.Groups)
	return u, nil
}

func findUser(root int, name string) (User, error) {
	uid, numeric := parseID(name)
	u, found := User{UID: uid, Home: "/"}, false
	login := ""
	err := eachEntry(root, "/etc/passwd", 4, func(f []string) bool {
		id, ok := parseID(f[2])
		if gid, gok := parseID(f[3]); ok && gok && (f[0] == name || numeric && id == uid) {
			u.UID, u.GID, login, found = id, gid, f[0], true
			if len(f) > 5 {
				u.Home = f[5]
			}
		}
		return !found
	})
	if err != nil {
		return User{}, err
	}
	if !found && !numeric {
		return User{}, holdfast.Errorf(holdfast.ErrInvalid, "user %q is not in the container's /etc/passwd", name)
	}
	if login != "" {
		u.Groups, err = memberships(root, login)
	}
	return u, err
}

func memberships(root int, login string) (groups []uint32, err error) {
	err = eachEntry(root, "/etc/group", 4, func(f []string) bool {
		if gid, ok := parseID(f[2]); ok && slices.Contains(strings.Split(f[3], ","), login) {
			groups = append(groups, gid)
		}
		return true
	})
	return groups, err
}

func findGroup(root int, name string) (uint32, error) {
	if gid, numeric := parseID(name); numeric {
		return gid, nil
	}
	var gid uint32
	found := false
	err := eachEntry(root, "/etc/group", 3, func(f []string) bool {
		id, ok := parseID(f[2])
		if ok && f[0] == name {
			gid, found = id, true
		}
		return !found
	})
	if err == nil && !found {
		err = holdfast.Errorf(holdfast.ErrInvalid, "group %q is not in the container's /etc/group", name)
	}
	return gid, err
}

func parseID(s string) (uint32, bool) {
	n, err := strconv.ParseUint(s, 10, 31)
	return uint32(n), err == nil
}

// eachEntry calls take with the fields of each complete line of a colon-separated file, until take
// returns false. A missing file counts as empty. The file is untrusted, so it must be a regular
// file and only its first 8 MiB are read.
func eachEntry(root int, file string, fields int, take func([]string) bool) error {
	fd, err := openat.Open(root, file, unix.O_RDONLY|unix.O_NONBLOCK|unix.O_NOCTTY, unix.RESOLVE_IN_ROOT|unix.RESOLVE_NO_MAGICLINKS)
	if errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ENOTDIR) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("open %s: %w", file, err)
	}
	f := os.NewFile(uintptr(fd), file)
	defer f.Close()
	if info, err := f.Stat(); err != nil || !info.Mode().IsRegular() {
		return holdfast.Errorf(holdfast.ErrInvalid, "%s of the container is not a file", file)
	}
	const most = 8 << 20
	lines := bufio.NewScanner(io.LimitReader(f, most))
	lines.Buffer(nil, most+1)
	for lines.Scan() {
		entry := strings.Split(strings.TrimSpace(lines.Text()), ":")
		if len(entry) >= fields && !take(entry) {
			return nil
		}
	}
	if err := lines.Err(); err != nil {
		return fmt.Errorf("read %s: %w", file, err)
	}
	return nil
}
