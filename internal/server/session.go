package server

import (
	"cmp"
	"context"
	"errors"
	"io"
	"reflect"
	"slices"
	"strconv"
	"time"

	"github.com/danielgtaylor/huma/v2"
	"github.com/danielgtaylor/huma/v2/adapters/humago"

	"github.com/holdfast/holdfast/internal/ownership"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func (s *Server) routeSessions() {
	const tag = "sessions"
	const at = "/v1/apps/{app}/services/{service}/sessions"
	handle(s, operation("GET /v1/sessions", "list-sessions", tag, "List the session keyspaces on this node"),
		func(ctx context.Context, _ *struct{}) ([]holdfast.SessionStatus, error) {
			all, err := s.cfg.Sessions(ctx)
			return filterVisible(ctx, all, func(c caller, st holdfast.SessionStatus) bool { return c.sees(st.App) }), err
		})
	handle(s, operation("GET "+at, "list-service-sessions", tag,
		"List a service's sessions: owned ones by expiry, shared ones unordered"), s.sessions)
	handle(s, operation("GET "+at+"/one", "get-session", tag, "Get a session with its state"), s.session)
	handle(s, operation("POST "+at+"/move", "move-session", tag, "Move an owned session to another replica"), s.moveSession)
	handle(s, operation("POST "+at+"/drain", "drain-sessions", tag,
		"Move a replica's owned sessions to other replicas, and assign it no new ones"), s.drainSessions)
	handleRaw(s, operation("GET "+at+"/export", "export-sessions", tag, "Export all sessions as a dump"),
		s.response("Dump", api.ContentTypeSessionDump, nil), s.exportSessions)
	load := operation("POST "+at+"/import", "import-sessions", tag, "Import a session dump")
	load.RequestBody = bytesBody(api.ContentTypeSessionDump, "An exported dump")
	handleRaw(s, load, s.response("Import counts", "application/json", reflect.TypeFor[api.Imported]()), s.importSessions)
}

// sessionBackend is an open connection to the store that holds a service's sessions.
type sessionBackend struct {
	*ownership.Registry
	snap     *store.Snapshot
	service  *holdfast.Service
	sessions *holdfast.Sessions
}

func (k *sessionBackend) owned() bool { return k.sessions.Mode == holdfast.OwnedSessions }

// openSessionStore connects to a service's session store. The caller closes it. It returns ErrUnsupported if the service has none.
func (s *Server) openSessionStore(app, service string) (*sessionBackend, error) {
	snap := s.cfg.State.Snapshot()
	view, err := viewOneService(snap, app, service) // its error suggests similar names
	if err != nil {
		return nil, err
	}
	rel, ok := snap.ReleaseOf(&view.Service)
	if !ok || rel.Spec.Sessions == nil {
		return nil, holdfast.Errorf(holdfast.ErrUnsupported, "service %s has no sessions: its x-holdfast does not configure any", service)
	}
	k := &sessionBackend{snap: snap, service: &view.Service, sessions: rel.Spec.Sessions}
	if k.sessions.Mode != holdfast.OwnedSessions && k.sessions.Mode != holdfast.SharedSessions {
		return nil, holdfast.Errorf(holdfast.ErrUnsupported, "the sessions of service %s are %s: they are not kept in the session store", service, k.sessions.Mode)
	}
	url := k.sessions.Store
	if url == "" {
		space, ok := snap.Keyspaces.Get(store.ServiceKey(app, cmp.Or(k.sessions.Keyspace, service)))
		if !ok {
			return nil, holdfast.Errorf(holdfast.ErrUnavailable, "the sessions of service %s have not been assigned to nodes yet", service)
		}
		url = space.URL(s.cfg.SessionStore)
	}
	k.Registry, err = ownership.Open(url, k.sessions.TTL.Std())
	return k, err
}

// sessionImpact reports how many sessions a service has, and what happens to them when replicas stop. It reports
// nothing if no store has any.
func (s *Server) sessionImpact(ctx context.Context, svc *holdfast.Service) []api.Change {
	k, err := s.openSessionStore(svc.App, svc.Name)
	if err != nil {
		return nil
	}
	defer k.Close()
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second) // a dry run must not hang on the store
	defer cancel()
	count, why := k.Size, "they are shared and stored outside the replicas"
	if k.owned() {
		count, why = k.Total, "when a replica stops, its sessions resume on another from their last saved state"
	}
	n, err := count(ctx)
	live := strconv.FormatInt(n, 10) + " live"
	if err != nil {
		live = "count unavailable"
	}
	return []api.Change{{App: svc.App, Service: svc.Name, What: "keep the sessions of service " + svc.Name + " (" + live + ")", Reason: why}}
}

type sessionsInput struct {
	ServicePath
	Owner string    `query:"owner" maxLength:"255" doc:"Only sessions that this replica owns"`
	From  time.Time `query:"from" doc:"Only sessions that expire at or after this time"`
	Limit int64     `query:"limit" minimum:"1" maximum:"10000" default:"1000" doc:"Maximum number of sessions, plus any that expire in the same millisecond as the last"`
}

func (s *Server) sessions(ctx context.Context, in *sessionsInput) ([]api.SessionView, error) {
	k, err := s.openSessionStore(in.App, in.Service)
	if err != nil {
		return nil, err
	}
	defer k.Close()
	out := []api.SessionView{}
	if !k.owned() {
		if in.Owner != "" {
			return nil, holdfast.Errorf(holdfast.ErrInvalid, "owner: the sessions of service %s are shared and have no owner", in.Service)
		}
		all, err := k.Keys(ctx, int(in.Limit))
		for _, key := range all {
			out = append(out, viewKey(key))
		}
		return out, sessionStoreError(err)
	}
	all, err := k.Sessions(ctx, in.Owner, in.From, in.Limit)
	for _, one := range all {
		out = append(out, viewSession(one))
	}
	return out, sessionStoreError(err)
}

func viewSession(s ownership.Session) api.SessionView {
	return api.SessionView{Name: s.Name, Owner: s.Owner, Epoch: s.Epoch, Bytes: s.Bytes, Expires: s.Expires}
}

func viewKey(k ownership.Key) api.SessionView {
	return api.SessionView{Name: k.Name, DB: k.DB, Type: k.Type, Expires: k.Expires, State: k.Items}
}

// sessionStoreError gives a session store error its kind.
func sessionStoreError(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, ownership.ErrNone):
		return holdfast.Errorf(holdfast.ErrNotFound, "%w; it may have died", err)
	case errors.Is(err, ownership.ErrDump), errors.Is(err, ownership.ErrName):
		return holdfast.Errorf(holdfast.ErrInvalid, "%w", err)
	}
	return holdfast.Errorf(holdfast.ErrUnavailable, "%w", err)
}

type sessionInput struct {
	ServicePath
	Name string `query:"name" required:"true" minLength:"1" maxLength:"65535" doc:"Name of the session"`
}

func (s *Server) session(ctx context.Context, in *sessionInput) ([]api.SessionView, error) {
	k, err := s.openSessionStore(in.App, in.Service)
	if err != nil {
		return nil, err
	}
	defer k.Close()
	if !k.owned() {
		keys, err := k.Key(ctx, in.Name)
		out := []api.SessionView{}
		for _, key := range keys {
			out = append(out, viewKey(key))
		}
		return out, sessionStoreError(err)
	}
	one, state, err := k.Session(ctx, in.Name)
	if err != nil {
		return nil, sessionStoreError(err)
	}
	v := viewSession(one)
	v.State = [][]byte{state}
	return []api.SessionView{v}, nil
}

type moveSessionInput struct {
	ServicePath
	Body struct {
		Session string `json:"session" minLength:"1" maxLength:"512"`
		To      string `json:"to,omitempty" maxLength:"255" doc:"ID of the new owner; defaults to the replica with the fewest sessions"`
	}
}

func (s *Server) moveSession(ctx context.Context, in *moveSessionInput) (api.SessionView, error) {
	k, err := s.openSessionStore(in.App, in.Service)
	if err != nil {
		return api.SessionView{}, err
	}
	defer k.Close()
	now, _, missing := k.Session(ctx, in.Body.Session)
	candidates, err := k.candidates(ctx, now.Owner)
	if k.owned() && missing != nil {
		err = sessionStoreError(missing)
	}
	if err != nil {
		return api.SessionView{}, err
	}
	to := candidates.fewest()
	if in.Body.To != "" {
		if to = in.Body.To; !candidates.has(to) && to != now.Owner {
			return api.SessionView{}, holdfast.Errorf(holdfast.ErrInvalid, "replica %s is not a ready replica of service %s that can own sessions: `holdfast ps` lists them", to, in.Service)
		}
	}
	if _, err = k.Move(ctx, now.Name, to, k.sessions.HandOver.Std()); err != nil {
		return api.SessionView{}, sessionStoreError(err)
	}
	now, _, err = k.Session(ctx, now.Name)
	return viewSession(now), sessionStoreError(err)
}

// ownerCandidates lists the replicas that may own a service's sessions, with their session counts.
type ownerCandidates []ownerCandidate

type ownerCandidate struct {
	replica  string
	sessions int64
}

func (s ownerCandidates) has(replica string) bool {
	return slices.ContainsFunc(s, func(one ownerCandidate) bool { return one.replica == replica })
}

// fewest returns the replica with the fewest sessions, and increments its count.
func (s ownerCandidates) fewest() string {
	i := slices.Index(s, slices.MinFunc(s, func(a, b ownerCandidate) int { return cmp.Compare(a.sessions, b.sessions) }))
	s[i].sessions++
	return s[i].replica
}

// candidates returns the replicas that may take over another replica's sessions. On success there is at least one.
func (k *sessionBackend) candidates(ctx context.Context, but string) (ownerCandidates, error) {
	if !k.owned() {
		return nil, holdfast.Errorf(holdfast.ErrUnsupported, "the sessions of service %s are shared: any replica can serve them", k.service.Name)
	}
	var out ownerCandidates
	for _, r := range viewReplicas(k.snap, k.service.App, k.service.Name, false) {
		if r.ID == but || r.Desired != holdfast.Run || !r.Status.Ready || r.Closed {
			continue
		}
		n, err := k.Count(ctx, r.ID)
		if err != nil {
			return nil, sessionStoreError(err)
		}
		out = append(out, ownerCandidate{r.ID, n})
	}
	if len(out) == 0 {
		return nil, holdfast.Errorf(holdfast.ErrConflict, "service %s has no other replica that is ready and accepts sessions", k.service.Name)
	}
	return out, nil
}

type drainSessionsInput struct {
	ServicePath
	Body struct {
		Replica string `json:"replica" minLength:"1" maxLength:"255" doc:"ID of the replica to drain"`
		Undo    bool   `json:"undo,omitempty" doc:"Let the replica accept new sessions again; moves none"`
	}
}

func (s *Server) drainSessions(ctx context.Context, in *drainSessionsInput) (api.Drained, error) {
	k, err := s.openSessionStore(in.App, in.Service)
	if err != nil {
		return api.Drained{}, err
	}
	defer k.Close()
	var done api.Drained
	if !in.Body.Undo {
		if _, err := k.candidates(ctx, in.Body.Replica); err != nil {
			return done, err
		}
	}
	if err := s.closeReplica(ctx, in, !in.Body.Undo); err != nil || in.Body.Undo {
		return done, err
	}
	for range drainRounds {
		moved, err := k.moveAll(ctx, in.Body.Replica)
		done.Moved += moved
		if err != nil || moved == 0 {
			return done, err
		}
	}
	return done, nil
}

// drainRounds is the number of passes of a drain. A replica can get new sessions until every gateway knows that it is
// closed.
const drainRounds = 4

// closeReplica stops or resumes assigning new sessions to a replica.
func (s *Server) closeReplica(ctx context.Context, in *drainSessionsInput, closed bool) error {
	return s.update(ctx, func(snap *store.Snapshot, tx *store.Tx) error {
		r, ok := snap.Replicas.Get(in.Body.Replica)
		if !ok || r.App != in.App || r.Service != in.Service {
			return holdfast.Errorf(holdfast.ErrNotFound, "service %s has no replica %s", in.Service, in.Body.Replica)
		}
		now := *r
		now.Closed = closed
		tx.Put(&now)
		return nil
	})
}

// moveAll moves a replica's sessions to other replicas, and returns their number.
func (k *sessionBackend) moveAll(ctx context.Context, replica string) (moved int, err error) {
	names, err := k.List(ctx, replica)
	if err != nil || len(names) == 0 {
		return 0, sessionStoreError(err)
	}
	candidates, err := k.candidates(ctx, replica)
	if err != nil {
		return 0, err
	}
	for _, name := range names {
		_, err := k.Move(ctx, name, candidates.fewest(), k.sessions.HandOver.Std())
		if errors.Is(err, ownership.ErrNone) {
			continue
		}
		if err != nil {
			return moved, sessionStoreError(err)
		}
		moved++
	}
	return moved, nil
}

func (s *Server) exportSessions(_ context.Context, in *ServicePath) (*huma.StreamResponse, error) {
	k, err := s.openSessionStore(in.App, in.Service)
	if err != nil {
		return nil, err
	}
	return &huma.StreamResponse{Body: func(hctx huma.Context) {
		defer k.Close()
		_, w := humago.Unwrap(hctx)
		w.Header().Set("Content-Type", api.ContentTypeSessionDump)
		if _, err := k.Export(hctx.Context(), w); err != nil { // the missing last line marks the dump as incomplete
			auditFrom(hctx.Context()).setError(err)
			s.cfg.Log.Warn("export sessions", "app", in.App, "service", in.Service, "err", err)
		}
	}}, nil
}

type importSessionsInput struct {
	ServicePath
	Replace bool `query:"replace" doc:"Overwrite existing sessions"`
}

func (s *Server) importSessions(_ context.Context, in *importSessionsInput) (*huma.StreamResponse, error) {
	k, err := s.openSessionStore(in.App, in.Service)
	if err != nil {
		return nil, err
	}
	return uploadOf(func(ctx context.Context, dump io.Reader) (any, error) {
		defer k.Close()
		done, err := k.Import(ctx, dump, in.Replace)
		return done, sessionStoreError(err)
	}), nil
}
