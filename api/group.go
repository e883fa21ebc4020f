package api

import (
	"os"
	"os/user"
	"slices"
	"strconv"

	"github.com/holdfast/holdfast"
)

// Group is the group whose members may use the agent of a machine that has it. They may do what root may: start a container that is
// root on the machine, for one.
const Group = "holdfast"

// GroupID is the ID of Group, if this machine has it.
func GroupID() (id int, ok bool) {
	group, err := user.LookupGroup(Group)
	if err != nil {
		return 0, false
	}
	id, err = strconv.Atoi(group.Gid)
	return id, err == nil
}

// InGroup reports whether this machine's user with the ID is a member of Group.
func InGroup(uid int) bool {
	id, ok := GroupID()
	who, err := user.LookupId(strconv.Itoa(uid))
	if !ok || err != nil {
		return false
	}
	groups, _ := who.GroupIds()
	return slices.Contains(groups, strconv.Itoa(id))
}

// login is what a user who is not let in has to do with Group.
type login struct {
	user   string
	group  bool // this machine has it
	member bool // the user is in it
	since  bool // and was when he logged in: a process keeps the groups that its login had
}

func currentLogin() login {
	l := login{user: "$USER", member: InGroup(os.Getuid())}
	id, ok := GroupID()
	l.group = ok
	if me, err := user.Current(); err == nil {
		l.user = me.Username
	}
	now, _ := os.Getgroups()
	l.since = ok && (os.Getegid() == id || slices.Contains(now, id))
	return l
}

// refused says what a user whom the agent's socket does not let in can do about it.
func refused(socket string, l login) error {
	advice := "is for root: use sudo; sudo holdfast agent install makes a group " + Group + ", whose members need none"
	switch {
	case l.since:
		advice = "is for root, as the agent started before there was a group " + Group + ": sudo systemctl restart holdfast"
	case l.member:
		advice = "is for root and the group " + Group + ", and " + l.user + " is in it from the next login on: log in again"
	case l.group:
		advice = "is for root and the group " + Group + ": use sudo, or sudo usermod -aG " + Group + " " + l.user + " and log in again"
	}
	return holdfast.Errorf(holdfast.ErrForbidden, "the agent's socket %s %s", socket, advice)
}
