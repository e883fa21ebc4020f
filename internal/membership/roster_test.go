package membership

import (
	"context"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/store/etcd"
	"github.com/holdfast/holdfast/internal/store/mem"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// TestOnlyMembersReachRaft, both with the state open and after a restart without it.
func TestOnlyMembersReachRaft(t *testing.T) {
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	b := &Membership{cfg: Config{Log: slog.New(slog.DiscardHandler)}, id: "self", dir: t.TempDir()}
	var err error
	b.creds, err = b.bootstrap()
	check(err)
	authority, err := cluster.ReadAuthority(b.dir)
	check(err)
	state, err := store.Open(t.Context(), mem.New())
	check(err)
	issue := func(id string, member bool) *cluster.Credentials {
		creds, err := authority.Issue(cluster.Grant{
			Identity: cluster.Identity{Cluster: b.creds.Identity().Cluster, Kind: cluster.NodeKind, ID: id}, Member: member, Now: time.Now(),
		})
		check(err)
		return creds
	}
	admit := func(creds *cluster.Credentials, role holdfast.Role, removed time.Time) *cluster.Credentials {
		id := creds.Identity()
		check(state.Update(t.Context(), func(_ *store.Snapshot, tx *store.Tx) error {
			tx.Put(&holdfast.Principal{Identity: id.Key(), KeyDigest: id.KeyDigest, Removed: removed})
			tx.Put(&holdfast.NodeStatus{Node: id.ID, Role: role})
			return nil
		}))
		return creds
	}
	peers := map[string]*cluster.Credentials{
		"member":                  admit(issue("member", true), holdfast.RoleMember, time.Time{}),
		"worker":                  admit(issue("worker", false), holdfast.RoleWorker, time.Time{}),
		"demoted":                 admit(issue("demoted", true), holdfast.RoleWorker, time.Time{}),
		"removed":                 admit(issue("removed", true), holdfast.RoleMember, time.Now()),
		"unknown":                 issue("unknown", true),
		"member with another key": issue("member", true),
	}
	b.peers.Store(new(http.Handler(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))))
	l, err := net.Listen("tcp", "127.0.0.1:0")
	check(err)
	ctx, stop := context.WithCancel(t.Context())
	done := make(chan error)
	go func() { done <- b.newListener().Serve(ctx, l) }()
	defer func() { stop(); check(<-done) }()
	as := func(creds *cluster.Credentials) *Membership {
		peer := &Membership{cfg: b.cfg, id: creds.Identity().ID, dir: t.TempDir(), creds: creds}
		peer.dialer = &cluster.Dialer{Credentials: creds, Address: peer.address}
		check(peer.saveMembers(map[string]string{"self": l.Addr().String()}))
		return peer
	}
	expect := func(when string) {
		for name, creds := range peers {
			if _, err := as(creds).postToMember(ctx, "/raft", nil); (err == nil) != (name == "member") {
				t.Errorf("%s: %s asks for /raft: %v", when, name, err)
			}
		}
	}

	endorse := func(by *cluster.Credentials, own cluster.Endorsements, whom *cluster.Credentials, revision int64) cluster.Endorsements {
		chain, err := by.Endorse(own, whom.Identity(), revision)
		check(err)
		return chain
	}
	expectEndorsements := func(when string) {
		now := b.currentRoster().Revision()
		first, second := issue("promoted", true), issue("second", true)
		toFirst := endorse(peers["member"], nil, first, now+1)
		altered := endorse(peers["member"], nil, peers["demoted"], now)
		altered[0].Revision++
		for name, tc := range map[string]struct {
			who   *cluster.Credentials
			chain cluster.Endorsements
			want  bool
		}{
			"by a member":              {first, toFirst, true},
			"by an endorsed member":    {second, endorse(first, toFirst, second, now+2), true},
			"for another key":          {issue("promoted", true), toFirst, false},
			"from before the demotion": {peers["demoted"], endorse(peers["member"], nil, peers["demoted"], now), false},
			"from before the removal":  {peers["removed"], endorse(peers["member"], nil, peers["removed"], now), false},
			"altered":                  {peers["demoted"], altered, false},
			"by a worker":              {peers["unknown"], endorse(peers["worker"], nil, peers["unknown"], now+1), false},
			"by a demoted node":        {peers["demoted"], endorse(peers["demoted"], toFirst, peers["demoted"], now+1), false},
			"by a removed node":        {peers["unknown"], endorse(peers["removed"], nil, peers["unknown"], now+1), false},
			"by the authority's key":   {peers["unknown"], endorse(peers["member with another key"], nil, peers["unknown"], now+1), false},
		} {
			peer := as(tc.who)
			_, refusal := peer.dialer.Present(ctx, "self", tc.chain)
			if _, err := peer.postToMember(ctx, "/raft", nil); (err == nil) != tc.want {
				t.Errorf("%s: endorsed %s (%v), asks for /raft: %v", when, name, refusal, err)
			}
		}
		peers["endorsed by an older roster"] = first
		admit(issue("newcomer", false), holdfast.RoleWorker, time.Time{})
	}

	b.state.Store(state)
	expect("running")
	expectEndorsements("running")
	check(b.updateRoster(nil))
	expect("running")
	foreign, err := peers["unknown"].Request()
	check(err)
	if _, err := as(peers["worker"]).postToMember(ctx, renewPath, renewal{Request: foreign}); err == nil || !strings.Contains(err.Error(), "a key other than its own") {
		t.Errorf("renewal for another key: %v", err)
	}

	late := as(peers["member"])
	following, end := context.WithTimeout(ctx, time.Minute)
	go late.FollowRoster(following)
	for !late.IsMember(peers["member"].Identity()) {
		check(following.Err())
		time.Sleep(5 * time.Millisecond) // the poll of a condition
	}
	end()

	b.state.Store(nil)
	check(b.roster.load(b.dir))
	expect("starting")
	expectEndorsements("starting")
	if err := as(peers["worker"]).renew(ctx); err == nil {
		t.Error("a starting member signs a worker's certificate")
	}

	// A voter that is answered 403 deletes its log, and can take the quorum with it.
	b.state.Store(state)
	for _, name := range []string{"self", "demoted"} { // of etcd's only member
		engine, err := etcd.Start(ctx, etcd.Config{Dir: t.TempDir(), Name: name})
		check(err)
		b.engine.Store(engine)
		_, err = as(peers["demoted"]).postToMember(ctx, "/raft", nil)
		check(engine.Close())
		if name == "demoted" && err != nil {
			t.Errorf("a demoted node that etcd still counts: %v", err)
		}
		if name == "self" && (err == nil || !strings.Contains(err.Error(), "503")) {
			t.Errorf("a member's certificate that etcd has not recorded as removed: %v", err)
		}
	}
}
