// Package affinity implements session affinity. A request goes to its session's owner (owned
// sessions), to the replica that it went to before (sticky sessions), or to any replica with the
// session state encrypted in a cookie (sealed sessions).
//
// May import only package holdfast, ownership, the wait helpers in sys,
// gateway/{message,upstream}, the standard library and golang.org/x/sync.
package affinity

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"time"

	"github.com/holdfast/holdfast/internal/gateway/message"
	"github.com/holdfast/holdfast/internal/gateway/upstream"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Session headers exchanged between gateways and services. They are never forwarded to or from
// clients.
const (
	SessionHeader = "Holdfast-Session" // to the replica: the session's name
	EpochHeader   = "Holdfast-Epoch"   // to the replica: its ownership epoch
	ResumeHeader  = "Holdfast-Resume"  // to the replica: "1" if the client's WebSocket is already open
	SealedHeader  = "Holdfast-Sealed"  // to the replica: the state from the client's cookie
	SealHeader    = "Holdfast-Seal"    // from the replica: the state to seal; empty clears it
)

// strip removes the session headers, including spellings with "_" for "-". Servers that expose
// headers as CGI variables cannot distinguish the two.
func strip(h message.Header) {
	h.DelFunc(func(name string) bool {
		const prefix = len("Holdfast-")
		if len(name) < prefix || !strings.EqualFold(name[:prefix-1], "Holdfast") {
			return false
		}
		switch http.CanonicalHeaderKey(strings.ReplaceAll(name, "_", "-")) {
		case SessionHeader, EpochHeader, ResumeHeader, SealedHeader, SealHeader:
			return true
		}
		return false
	})
}

// Causes of Assignment.Lost.
var (
	// ErrMoved means that the session was taken over. Responses from the previous owner are no
	// longer valid.
	ErrMoved = errors.New("the session has a new owner")
	// ErrHandedOn means that the session was moved from a healthy owner. In-flight requests there
	// may finish.
	ErrHandedOn = errors.New("the session was handed over")
)

// Affinity routes the sessions of one service. Safe for concurrent use.
type Affinity struct {
	spec   *holdfast.Sessions
	owners *Owners // of owned sessions
	sealer *Sealer // of sealed ones
}

// New returns a service's affinity. owners is used for owned sessions and sealer for sealed
// sessions.
func New(spec *holdfast.Sessions, owners *Owners, sealer *Sealer) *Affinity {
	return &Affinity{spec: spec, owners: owners, sealer: sealer}
}

// Resumes reports whether clients' WebSockets stay open when their session changes owner.
func (a *Affinity) Resumes() bool { return a.spec.Mode == holdfast.OwnedSessions && a.spec.Resume }

// Assignment is an endpoint acquired for a session's request. The caller must call the endpoint's
// Done.
type Assignment struct {
	*upstream.Endpoint
	Epoch int64 // of an owned session, else 0
	entry *entry
	lost  context.Context // entry.lost at the time of the assignment
}

// Lost is done when another replica becomes the session's owner while this one is not draining. Its
// cause is ErrMoved or ErrHandedOn.
func (s *Assignment) Lost() context.Context {
	if s == nil || s.entry == nil {
		return context.Background()
	}
	return s.lost
}

// TakenOver reports whether the session was taken over.
func (s *Assignment) TakenOver() bool {
	return errors.Is(context.Cause(s.Lost()), ErrMoved)
}

// AfterTakeover calls f once the session is taken over, in the manner of context.AfterFunc.
func (s *Assignment) AfterTakeover(f func()) (stop func() bool) {
	lost := s.Lost()
	return context.AfterFunc(lost, func() {
		if errors.Is(context.Cause(lost), ErrMoved) {
			f()
		}
	})
}

// Leave releases the assignment. It may be called on nil.
func (s *Assignment) Leave() {
	if s != nil && s.entry != nil {
		s.entry.leave()
	}
}

// Invalidate records that the replica denies owning the session, so that the owner is looked up
// again.
func (s *Assignment) Invalidate() {
	if s != nil && s.entry != nil {
		s.entry.owners.forget(s.entry.name)
	}
}

// Request is a request for a session's replica. The zero Request has no session.
type Request struct {
	Session string
	// Backends contain the replicas that may own the session. New sessions go to the first backend.
	Backends []*upstream.Backend
	upstream.Want
}

// Owned reports whether requests of session must go to its owner.
func (a *Affinity) Owned(session string) bool {
	return session != "" && a.spec.Mode == holdfast.OwnedSessions
}

// Known returns the assignment for r's session from local knowledge, without blocking. If it
// returns nil, an owned session must be looked up with Acquire; any other request may go to any
// replica.
func (a *Affinity) Known(r Request) *Assignment {
	switch {
	case a.Owned(r.Session):
		return a.owners.known(r)
	case r.Session != "" && a.spec.Mode == holdfast.StickySessions:
		if ep := a.sticky(r); ep != nil {
			return &Assignment{Endpoint: ep}
		}
	}
	return nil
}

// Acquire returns the assignment for r's session, waiting for a replica if necessary. Errors come
// from upstream.Backend.Wait or the session store.
func (a *Affinity) Acquire(ctx context.Context, r Request) (*Assignment, error) {
	if assignment := a.Known(r); assignment != nil {
		return assignment, nil
	}
	if a.Owned(r.Session) {
		return a.owners.acquire(ctx, r)
	}
	ep, err := r.Backends[0].Wait(ctx, r.Want)
	if err != nil {
		return nil, err
	}
	return &Assignment{Endpoint: ep}, nil
}

// Rescue reassigns owned sessions that have requests in flight on an unhealthy replica. Call it
// when replicas become ready or unready. It does not block; the work that it starts stops when ctx
// is done.
func (a *Affinity) Rescue(ctx context.Context) {
	if a.owners != nil {
		a.owners.rescue(ctx)
	}
}

// Outgoing removes any session headers that the client sent and sets those for the replica, except
// EpochHeader.
func (a *Affinity) Outgoing(h message.Header, in *message.Request, session string) {
	strip(h)
	switch a.spec.Mode {
	case holdfast.OwnedSessions:
		if session != "" {
			h.Set(SessionHeader, session)
		}
		if a.Resumes() { // compression state depends on earlier messages, perhaps from another replica
			h.Del("Sec-WebSocket-Extensions")
		}
	case holdfast.StickySessions:
		if session != "" && a.spec.By.Cookie == "" {
			h.Set(SessionHeader, session)
		}
	case holdfast.SealedSessions:
		if text, ok := a.sealer.opened(in); ok {
			h.Set(SealedHeader, text)
		}
	}
}

// Resuming tells a replica that the client's WebSocket is already open.
func (a *Affinity) Resuming(h message.Header) { h.Set(ResumeHeader, "1") }

// EditResponse removes the session headers from a replica's response and sets the client's cookies.
// The only error is ErrSeal.
func (a *Affinity) EditResponse(h message.Header, in *message.Request, replica string) error {
	seal := h.Values(SealHeader)
	strip(h)
	switch {
	case len(seal) > 0 && a.spec.Mode == holdfast.SealedSessions:
		sealed, err := a.sealer.seal(seal[0], in.Secure)
		if err != nil {
			return err
		}
		h.Add("Set-Cookie", sealed.String())
		if a.sealer.renamed(in) {
			h.Add("Set-Cookie", cookie(legacySealed, "", -time.Second, in.Secure).String())
		}
	case a.spec.Mode == holdfast.StickySessions && a.spec.By.Generate:
		if mark := markOf(replica); in.Cookie(a.spec.By.Cookie) != mark {
			h.Add("Set-Cookie", cookie(a.spec.By.Cookie, mark, 0, in.Secure).String())
		}
	}
	return nil
}
