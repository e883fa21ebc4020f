package api

import (
	"os"
	"os/user"
	"slices"
	"strconv"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Group is the Unix group whose members may use the agent's socket. Membership is equivalent to root, because a member
// can start a privileged container.
const Group = "holdfast"

// GroupID returns the ID of Group, if the group exists on this machine.
func GroupID() (id int, ok bool) {
	group, err := user.LookupGroup(Group)
	if err != nil {
		return 0, false
	}
	id, err = strconv.Atoi(group.Gid)
	return id, err == nil
}

// InGroup reports whether the local user uid is a member of Group.
func InGroup(uid int) bool {
	id, ok := GroupID()
	who, err := user.LookupId(strconv.Itoa(uid))
	if !ok || err != nil {
		return false
	}
	groups, _ := who.GroupIds()
	return slices.Contains(groups, strconv.Itoa(id))
}

// login describes the current user's membership of Group.
type login struct {
	user   string
	group  bool // the group exists
	member bool // the user is a member
	active bool // this process has the group; membership takes effect at login
}

func currentLogin() login {
	l := login{user: "$USER", member: InGroup(os.Getuid())}
	id, ok := GroupID()
	l.group = ok
	if me, err := user.Current(); err == nil {
		l.user = me.Username
	}
	now, _ := os.Getgroups()
	l.active = ok && (os.Getegid() == id || slices.Contains(now, id))
	return l
}

// permissionError returns the permission error for the socket, with advice on how to get access.
func permissionError(socket string, l login) error {
	advice := "requires root: use sudo; sudo holdfast agent install creates the group " + Group + ", whose members do not need sudo"
	switch {
	case l.active:
		advice = "requires root, because the agent started before the group " + Group + " existed: sudo systemctl restart holdfast"
	case l.member:
		advice = "requires root or the group " + Group + ", and " + l.user + " was added to it after this login: log in again"
	case l.group:
		advice = "requires root or the group " + Group + ": use sudo, or sudo usermod -aG " + Group + " " + l.user + " and log in again"
	}
	return holdfast.Errorf(holdfast.ErrForbidden, "the agent's socket %s %s", socket, advice)
}
