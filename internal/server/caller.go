package server

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"slices"
	"strings"

	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/pidfd"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// caller is the identity and permissions of a request's sender.
type caller struct {
	who  string // "user ada", "uid 0", "node n1"
	user string // user name; empty if the caller is not a user
	role holdfast.Role
	apps []string // apps that the caller may access; empty means all
	from string
	node bool // another node forwarded the request, and has already authorized and audited it
}

func (c caller) String() string {
	if len(c.apps) == 0 {
		return fmt.Sprintf("%s (%s)", c.who, c.role)
	}
	return fmt.Sprintf("%s (%s of %s)", c.who, c.role, strings.Join(c.apps, ", "))
}

// scoped reports whether the caller is limited to certain apps.
func (c caller) scoped() bool { return len(c.apps) > 0 }

func (c caller) sees(app string) bool { return !c.scoped() || slices.Contains(c.apps, app) }

type (
	callerKey struct{}
	localKey  struct{}
)

// callerIn returns the caller of the request that ctx belongs to.
func callerIn(ctx context.Context) caller {
	c, _ := ctx.Value(callerKey{}).(caller)
	return c
}

// withLocal stores the peer identity of a Unix socket connection in the context.
func withLocal(ctx context.Context, conn net.Conn) context.Context {
	who := "socket"
	if cred, err := pidfd.Peer(conn); err == nil {
		who = fmt.Sprintf("uid %d", cred.Uid)
	}
	return context.WithValue(ctx, localKey{}, who)
}

// callerOf identifies the sender of a request. Callers on the Unix socket are root-equivalent and may do everything.
// Authenticated nodes are trusted too. It returns ErrForbidden for an unknown user.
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
	a, _ := snap.Principals.Get(peer.Key())
	if err := cluster.Admitted(a, peer); err != nil {
		return caller{who: peer.String(), from: from}, holdfast.Errorf(holdfast.ErrForbidden, "%v: ask an admin for a new context", err)
	}
	return caller{who: peer.String(), user: peer.ID, role: a.Role, apps: a.Apps, from: from}, nil
}
