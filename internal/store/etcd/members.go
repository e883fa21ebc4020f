package etcd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.etcd.io/etcd/server/v3/etcdserver/api/membership"
	"go.etcd.io/etcd/server/v3/etcdserver/api/rafthttp"
	etcderrors "go.etcd.io/etcd/server/v3/etcdserver/errors"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Peers configures communication between members.
type Peers struct {
	// URL is this member's peer URL. The listener there must pass requests to the handler given to
	// Serve.
	URL string
	// Token distinguishes otherwise identical clusters.
	Token string
	// Join maps the names of the existing cluster's members to their URLs. It includes this member,
	// which must already have been added. If nil, a new cluster is bootstrapped. Join is ignored
	// once the member has data files.
	Join map[string]string
	// This member's certificate and key, the trusted CA, and the name required in peer
	// certificates.
	CertFile, KeyFile, RootFile, ServerName string
	// Serve is called during startup with the handler for peer requests.
	Serve func(http.Handler)
}

// Member describes an etcd member.
type Member struct {
	ID      uint64
	Name    string // empty until it has started
	URL     string
	Learner bool // has no vote
	Leads   bool
}

// ErrRemoved is the reason Failed is closed when the member is removed from its cluster.
var ErrRemoved = errors.New("this member was removed from its cluster")

// peerNet is Peers in etcd's types.
type peerNet struct {
	own   types.URLs
	all   types.URLsMap
	token string
	joins bool
	tls   transport.TLSInfo
}

func (p *Peers) resolve(name string) (peerNet, error) {
	if p == nil {
		own := types.MustNewURLs([]string{standaloneURL})
		return peerNet{own: own, all: types.URLsMap{name: own}, token: "holdfast"}, nil
	}
	own, err := types.NewURLs([]string{p.URL})
	if err != nil {
		return peerNet{}, holdfast.Errorf(holdfast.ErrInvalid, "address of the member: %w", err)
	}
	n := peerNet{own: own, all: types.URLsMap{name: own}, token: cmp.Or(p.Token, "holdfast"), joins: p.Join != nil}
	for other, url := range p.Join {
		if n.all[other], err = types.NewURLs([]string{url}); err != nil {
			return peerNet{}, holdfast.Errorf(holdfast.ErrInvalid, "address of member %s: %w", other, err)
		}
	}
	if p.CertFile != "" {
		n.tls = transport.TLSInfo{CertFile: p.CertFile, KeyFile: p.KeyFile, TrustedCAFile: p.RootFile, ServerName: p.ServerName, ClientCertAuth: true}
	}
	return n, nil
}

// Exists reports whether a member has files in dir.
func Exists(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, "etcd", "member", "wal"))
	return err == nil
}

// Remove deletes a member's files. The member must be stopped.
func Remove(dir string) error {
	if err := os.RemoveAll(filepath.Join(dir, "etcd")); err != nil {
		return fmt.Errorf("remove state of a former member: %w", err)
	}
	return nil
}

// guard keeps peer requests from accessing closed files. Raft streams are exempt: they access no
// files and end with the server.
func (e *Engine) guard(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasPrefix(r.URL.Path, rafthttp.RaftStreamPrefix) {
			h.ServeHTTP(w, r)
			return
		}
		e.mu.Lock()
		closed := e.closing.Err() != nil
		if !closed {
			e.work.Add(1)
		}
		e.mu.Unlock()
		if closed {
			http.Error(w, "the member is stopping", http.StatusServiceUnavailable)
			return
		}
		defer e.work.Done()
		h.ServeHTTP(w, r)
	})
}

// noticeRemoval fails the engine if the server stops without Close.
func (e *Engine) noticeRemoval() {
	<-e.server.StopNotify()
	if e.closing.Err() == nil {
		e.fault.trip(ErrRemoved)
	}
}

// Members returns the members known to this one, sorted by ID.
func (e *Engine) Members() []Member {
	var out []Member
	for _, m := range e.server.Cluster().Members() {
		out = append(out, memberOf(m, e.server.Lead()))
	}
	slices.SortFunc(out, func(a, b Member) int { return cmp.Compare(a.ID, b.ID) })
	return out
}

func memberOf(m *membership.Member, lead uint64) Member {
	return Member{ID: uint64(m.ID), Name: m.Name, URL: urlOf(m), Learner: m.IsLearner, Leads: uint64(m.ID) == lead}
}

// SenderIsRemoved reports whether a request of etcd's peer protocol names a sender that was removed from the cluster.
func (e *Engine) SenderIsRemoved(r *http.Request) bool {
	id, err := types.IDFromString(r.Header.Get("X-Server-From"))
	return err == nil && e.server.IsIDRemoved(uint64(id))
}

// Self is this member's ID.
func (e *Engine) Self() uint64 { return uint64(e.server.MemberID()) }

// Leads reports whether this member leads, and returns a channel that is closed when the leader has changed since.
func (e *Engine) Leads() (leads bool, changed <-chan struct{}) {
	changed = e.server.LeaderChangedNotify()
	return e.server.Lead() == e.Self(), changed
}

// HasLeader reports whether this member knows of a leader.
func (e *Engine) HasLeader() bool { return e.server.Lead() != 0 }

// AddLearner adds a non-voting member, which must then be started with Peers.Join. It is
// idempotent.
func (e *Engine) AddLearner(ctx context.Context, name, url string) error {
	urls, err := types.NewURLs([]string{url})
	if err != nil {
		return holdfast.Errorf(holdfast.ErrInvalid, "add member %s: %w", name, err)
	}
	for _, m := range e.Members() {
		if m.URL == url {
			return nil
		}
	}
	now := time.Now()
	m := membership.NewMemberAsLearner("", urls, "", &now)
	if _, err := e.server.AddMember(ctx, *m); err != nil {
		return changeError("add member "+name, err)
	}
	return nil
}

// Promote makes a learner a voter. It returns ErrUnavailable until the learner has caught up.
func (e *Engine) Promote(ctx context.Context, id uint64) error {
	if _, err := e.server.PromoteMember(ctx, id); err != nil {
		return changeError("promote member", err)
	}
	return nil
}

// RemoveMember removes a member, whose engine then fails with ErrRemoved. It is idempotent.
func (e *Engine) RemoveMember(ctx context.Context, id uint64) error {
	_, err := e.server.RemoveMember(ctx, id)
	if err != nil && !errors.Is(err, membership.ErrIDNotFound) && !errors.Is(err, membership.ErrIDRemoved) {
		return changeError("remove member", err)
	}
	return nil
}

// Readdress updates this member's peer URL in the cluster, if it has changed. Retry after
// ErrUnavailable.
func (e *Engine) Readdress(ctx context.Context, url string) error {
	for _, m := range e.Members() {
		if m.ID == e.Self() && m.URL == url {
			return nil
		}
	}
	m := membership.Member{ID: e.server.MemberID(), RaftAttributes: membership.RaftAttributes{PeerURLs: []string{url}}}
	// Raft silently drops a membership change while another is pending.
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	if _, err := e.server.UpdateMember(ctx, m); err != nil {
		return changeError("change the member's address", err)
	}
	return nil
}

// HandOver transfers leadership to another member.
func (e *Engine) HandOver(ctx context.Context, to uint64) error {
	if err := e.server.MoveLeader(ctx, e.Self(), to); err != nil {
		return changeError("transfer leadership", err)
	}
	return nil
}

func changeError(what string, err error) error {
	switch {
	case errors.Is(err, membership.ErrIDExists), errors.Is(err, membership.ErrPeerURLexists), errors.Is(err, membership.ErrMemberNotLearner):
		return holdfast.Errorf(holdfast.ErrConflict, "%s: %w", what, err)
	case errors.Is(err, etcderrors.ErrLearnerNotReady):
		return holdfast.Errorf(holdfast.ErrUnavailable, "%s: it has not caught up yet: %w", what, err)
	}
	return holdfast.Errorf(holdfast.ErrUnavailable, "%s: %w", what, err)
}

// urlOf returns m's peer URL, or "" if it has none, which should not happen.
func urlOf(m *membership.Member) string {
	if len(m.PeerURLs) == 0 {
		return ""
	}
	return m.PeerURLs[0]
}
