package server

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"slices"
	"strings"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/pidfd"
)

// caller is who sent a request, and what the state says he may do.
type caller struct {
	who  string // "user ada", "uid 0", "node n1"
	user string // name of a user; "" for others
	role holdfast.Role
	apps []string // that he may see and touch; none: all
	from string
	node bool // a node passes on what was asked of it: it has checked and recorded that
}

func (c caller) String() string {
	if len(c.apps) == 0 {
		return fmt.Sprintf("%s (%s)", c.who, c.role)
	}
	return fmt.Sprintf("%s (%s of %s)", c.who, c.role, strings.Join(c.apps, ", "))
}

// scoped reports whether the caller sees a part of the apps only.
func (c caller) scoped() bool { return len(c.apps) > 0 }

func (c caller) sees(app string) bool { return !c.scoped() || slices.Contains(c.apps, app) }

type (
	callerKey struct{}
	localKey  struct{}
)

// callerIn is who sent the request that ctx is of.
func callerIn(ctx context.Context) caller {
	c, _ := ctx.Value(callerKey{}).(caller)
	return c
}

// withLocal remembers who is at the other end of a connection to the socket.
func withLocal(ctx context.Context, conn net.Conn) context.Context {
	who := "socket"
	if cred, err := pidfd.Peer(conn); err == nil {
		who = fmt.Sprintf("uid %d", cred.Uid)
	}
	return context.WithValue(ctx, localKey{}, who)
}

// callerOf says who sent a request. Whoever came by the socket is root, or as good as that, and may do everything; nodes that the listener
// between nodes let in do as they were asked. ErrForbidden for a user whom the state does not know.
func callerOf(ctx context.Context, snap *store.Snapshot, remote string) (caller, error) {
	peer, ok := cluster.PeerOf(ctx)
	from := remote
	if host, _, err := net.SplitHostPort(remote); err == nil {
		from = host
	}
	switch {
	case !ok:
		who, _ := ctx.Value(localKey{}).(string)
		return caller{who: cmp.Or(who, "socket"), role: holdfast.RoleAdmin, from: "socket"}, nil
	case peer.Kind == cluster.NodeKind:
		return caller{who: peer.String(), role: holdfast.RoleAdmin, from: from, node: true}, nil
	}
	a, _ := snap.Admissions.Get(peer.Key())
	if err := cluster.Admitted(a, peer); err != nil {
		return caller{who: peer.String(), from: from}, holdfast.Errorf(holdfast.ErrForbidden, "%v: ask an admin for a new context", err)
	}
	return caller{who: peer.String(), user: peer.ID, role: a.Role, apps: a.Apps, from: from}, nil
}
