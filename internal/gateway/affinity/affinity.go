// Package affinity brings a request to the replica that its session belongs to: its owner, the one it stuck to, or any,
// with the session sealed into the client's cookie.
//
// May import only holdfast (the root), owner, pause, gateway/{message,upstream}, the standard library and golang.org/x/sync.
package affinity

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"time"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/gateway/message"
	"github.com/holdfast/holdfast/internal/gateway/upstream"
)

// Headers that a service and the gateways tell each other of sessions by. None passes to or from a client.
const (
	SessionHeader = "Holdfast-Session" // its name, to the replica
	EpochHeader   = "Holdfast-Epoch"   // since when the replica owns it, to the replica
	ResumeHeader  = "Holdfast-Resume"  // "1" to the replica: the client's WebSocket is open already
	SealedHeader  = "Holdfast-Sealed"  // what the client had sealed, to the replica
	SealHeader    = "Holdfast-Seal"    // what is to be sealed, from the replica; empty: nothing any more
)

// strip takes away what is between gateways and services, also where a name has "_" for "-": servers that hand headers on
// as CGI variables cannot tell the two apart.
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

// Causes of a seat's Lost.
var (
	// ErrMoved is a session that was taken over: nothing that its former owner says counts any more.
	ErrMoved = errors.New("the session has another owner by now")
	// ErrHandedOn is one that was moved from an owner who is well: what is in flight there is finished.
	ErrHandedOn = errors.New("the session was handed on")
)

// Affinity is what a service says of its sessions. Safe for concurrent use.
type Affinity struct {
	spec   *holdfast.Sessions
	owners *Owners // of owned sessions
	sealer *Sealer // of sealed ones
}

// New returns the affinity of a service: owners keeps its owned sessions, sealer seals its sealed ones.
func New(spec *holdfast.Sessions, owners *Owners, sealer *Sealer) *Affinity {
	return &Affinity{spec: spec, owners: owners, sealer: sealer}
}

// Resumes reports whether clients' WebSockets stay while their session changes its owner.
func (a *Affinity) Resumes() bool { return a.spec.Mode == holdfast.OwnedSessions && a.spec.Resume }

// Seat is a replica's endpoint that was acquired for a request of a session. The endpoint's Done stays the caller's.
type Seat struct {
	*upstream.Endpoint
	Epoch int64 // of an owned session, else 0
	held  *held
	lost  context.Context // of held, as it was when the seat was taken
}

// Lost is done when another replica owns the session although this one was not asked to end. Its cause is ErrMoved or
// ErrHandedOn.
func (s *Seat) Lost() context.Context {
	if s == nil || s.held == nil {
		return context.Background()
	}
	return s.lost
}

// Taken reports whether the session was taken over.
func (s *Seat) Taken() bool {
	return errors.Is(context.Cause(s.Lost()), ErrMoved)
}

// AfterTaken has f called once the session was taken over, as context.AfterFunc has it.
func (s *Seat) AfterTaken(f func()) (stop func() bool) {
	lost := s.Lost()
	return context.AfterFunc(lost, func() {
		if errors.Is(context.Cause(lost), ErrMoved) {
			f()
		}
	})
}

// Leave ends the request's part in the session. It may be called on nil.
func (s *Seat) Leave() {
	if s != nil && s.held != nil {
		s.held.leave()
	}
}

// Mistaken notes that the replica says it does not own the session: who does is looked up anew.
func (s *Seat) Mistaken() {
	if s != nil && s.held != nil {
		s.held.owners.forget(s.held.name)
	}
}

// Request is a request of a session. The zero Request is of none.
type Request struct {
	Session string
	// Backends have the replicas that may own the session; new sessions go to those of the first.
	Backends []*upstream.Backend
	upstream.Want
}

// Owned reports whether a request of that session belongs to the session's owner and to no other replica.
func (a *Affinity) Owned(session string) bool {
	return session != "" && a.spec.Mode == holdfast.OwnedSessions
}

// Known returns the endpoint that r's session belongs to, as far as that is known here. It never waits. nil is an owned
// session that Acquire must look for; any other may go to any replica then.
func (a *Affinity) Known(r Request) *Seat {
	switch {
	case a.Owned(r.Session):
		return a.owners.known(r)
	case r.Session != "" && a.spec.Mode == holdfast.StickySessions:
		if ep := a.stuck(r); ep != nil {
			return &Seat{Endpoint: ep}
		}
	}
	return nil
}

// Acquire returns the endpoint that r's session belongs to, after a wait for one where need be. Errors are those of
// upstream.Backend.Wait, and of the store.
func (a *Affinity) Acquire(ctx context.Context, r Request) (*Seat, error) {
	if seat := a.Known(r); seat != nil {
		return seat, nil
	}
	if a.Owned(r.Session) {
		return a.owners.acquire(ctx, r)
	}
	ep, err := r.Backends[0].Wait(ctx, r.Want)
	if err != nil {
		return nil, err
	}
	return &Seat{Endpoint: ep}, nil
}

// Rescue is to be called when replicas have come, or are not ready any more: requests of owned sessions that wait for the
// answer of one that is not well are not left there. It does not wait; what it begins ends with ctx.
func (a *Affinity) Rescue(ctx context.Context) {
	if a.owners != nil {
		a.owners.rescue(ctx)
	}
}

// Outgoing gives the header of the replica's request what it is to know of the session, but for the epoch (see EpochHeader),
// and takes away what the client claimed.
func (a *Affinity) Outgoing(h message.Header, in *message.Request, session string) {
	strip(h)
	switch a.spec.Mode {
	case holdfast.OwnedSessions:
		if session != "" {
			h.Set(SessionHeader, session)
		}
		if a.Resumes() { // what is compressed depends on what was sent before, perhaps by another replica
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

// Resuming tells a replica that the client's WebSocket is open already.
func (a *Affinity) Resuming(h message.Header) { h.Set(ResumeHeader, "1") }

// Answer takes from the header of replica's answer what is for the gateway, and gives it what is for the client. ErrSeal is
// the only error.
func (a *Affinity) Answer(h message.Header, in *message.Request, replica string) error {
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
			h.Add("Set-Cookie", cookie(formerSealed, "", -time.Second, in.Secure).String())
		}
	case a.spec.Mode == holdfast.StickySessions && a.spec.By.MadeHere:
		if mark := markOf(replica); in.Cookie(a.spec.By.Cookie) != mark {
			h.Add("Set-Cookie", cookie(a.spec.By.Cookie, mark, 0, in.Secure).String())
		}
	}
	return nil
}
