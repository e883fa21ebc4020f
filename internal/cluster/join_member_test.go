package cluster_test

import (
	"context"
	"log/slog"
	"net"
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/cluster"
)

func TestJoinTalksToMembersOnly(t *testing.T) {
	authority := must(cluster.NewAuthority("c", time.Now()))
	for _, kind := range []cluster.Kind{cluster.NodeKind, cluster.UserKind} {
		for _, member := range []bool{true, false} {
			var asked atomic.Bool
			grant := cluster.Grant{Identity: cluster.Identity{Cluster: "c", Kind: kind, ID: "server"}, Member: member, Now: time.Now()}
			server := &cluster.Listener{
				Credentials: must(authority.Issue(grant)), Log: slog.New(slog.DiscardHandler),
				Join: http.HandlerFunc(func(http.ResponseWriter, *http.Request) { asked.Store(true) }),
			}
			l := must(net.Listen("tcp", "127.0.0.1:0"))
			ctx, stop := context.WithCancel(t.Context())
			done := make(chan error)
			go func() { done <- server.Serve(ctx, l) }()
			_, _, err := cluster.Join(ctx, l.Addr().String(), cluster.NewToken(authority.Fingerprint()), cluster.JoinRequest{}, time.Now)
			stop()
			<-done
			if want := kind == cluster.NodeKind && member; asked.Load() != want {
				t.Errorf("%s, member %t: got a request: %t, want %t (%v)", kind, member, asked.Load(), want, err)
			}
		}
	}
}
