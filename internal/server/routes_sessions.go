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

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/api"
	"github.com/holdfast/holdfast/internal/ownership"
	"github.com/holdfast/holdfast/internal/store"
)

func (s *Server) routeSessions() {
	const tag = "sessions"
	const at = "/v1/apps/{app}/services/{service}/sessions"
	handle(s, operation("GET /v1/sessions", "list-sessions", tag, "What this node keeps of services' sessions"),
		func(ctx context.Context, _ *struct{}) ([]holdfast.SessionStatus, error) {
			all, err := s.cfg.Sessions(ctx)
			return seen(ctx, all, func(c caller, st holdfast.SessionStatus) bool { return c.sees(st.App) }), err
		})
	handle(s, operation("GET "+at, "list-service-sessions", tag,
		"A service's sessions: owned ones by when they die, shared ones in no order"), s.sessions)
	handle(s, operation("GET "+at+"/one", "get-session", tag, "One session with its state"), s.session)
	handle(s, operation("POST "+at+"/move", "move-session", tag, "Give an owned session another owner"), s.moveSession)
	handle(s, operation("POST "+at+"/drain", "drain-sessions", tag,
		"Give all owned sessions of a replica other owners, and it no new ones"), s.drainSessions)
	handleRaw(s, operation("GET "+at+"/export", "export-sessions", tag, "All sessions with their states, as a dump"),
		s.response("Dump", api.ContentTypeSessionDump, nil), s.exportSessions)
	load := operation("POST "+at+"/import", "import-sessions", tag, "Read a dump")
	load.RequestBody = bytesBody(api.ContentTypeSessionDump, "What export wrote")
	handleRaw(s, load, s.response("What was done", "application/json", reflect.TypeFor[api.Imported]()), s.importSessions)
}

// keptAt is where a service's sessions are kept.
type keptAt struct {
	*ownership.Book
	snap     *store.Snapshot
	service  *holdfast.Service
	sessions *holdfast.Sessions
}

func (k *keptAt) owned() bool { return k.sessions.Mode == holdfast.OwnedSessions }

// kept opens what keeps a service's sessions; the caller closes it. ErrUnsupported when nothing does.
func (s *Server) kept(app, service string) (*keptAt, error) {
	snap := s.cfg.State.Snapshot()
	view, err := viewOneService(snap, app, service) // it knows what names are like this one
	if err != nil {
		return nil, err
	}
	rel, ok := snap.ReleaseOf(&view.Service)
	if !ok || rel.Spec.Sessions == nil {
		return nil, holdfast.Errorf(holdfast.ErrUnsupported, "service %s keeps no sessions: its x-holdfast says nothing of any", service)
	}
	k := &keptAt{snap: snap, service: &view.Service, sessions: rel.Spec.Sessions}
	if k.sessions.Mode != holdfast.OwnedSessions && k.sessions.Mode != holdfast.SharedSessions {
		return nil, holdfast.Errorf(holdfast.ErrUnsupported, "the sessions of service %s are %s: no store has them", service, k.sessions.Mode)
	}
	url := k.sessions.Store
	if url == "" {
		space, ok := snap.Spaces.Get(store.ServiceKey(app, service))
		if !ok {
			return nil, holdfast.Errorf(holdfast.ErrUnavailable, "the sessions of service %s have no place yet", service)
		}
		url = space.URL(s.cfg.SessionStore)
	}
	k.Book, err = ownership.Open(url, k.sessions.TTL.Std())
	return k, err
}

// sessionsAtStake says how many sessions a service has, and what becomes of them when replicas end; nothing when no store has any.
func (s *Server) sessionsAtStake(ctx context.Context, svc *holdfast.Service) []api.Change {
	k, err := s.kept(svc.App, svc.Name)
	if err != nil {
		return nil
	}
	defer k.Close()
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second) // a plan does not wait for a store
	defer cancel()
	count, why := k.Size, "they are shared, and in no replica"
	if k.owned() {
		count, why = k.Total, "those of a replica that ends go on at another, with what was saved last"
	}
	n, err := count(ctx)
	live := strconv.FormatInt(n, 10) + " live"
	if err != nil {
		live = "their store does not say how many"
	}
	return []api.Change{{App: svc.App, Service: svc.Name, What: "keep the sessions of service " + svc.Name + " (" + live + ")", Why: why}}
}

type sessionsInput struct {
	ServicePath
	Owner string    `query:"owner" maxLength:"255" doc:"Only what this replica owns"`
	From  time.Time `query:"from" doc:"Only those that die then or later"`
	Limit int64     `query:"limit" minimum:"1" maximum:"10000" default:"1000" doc:"How many at most, and those that die in the same millisecond as the last"`
}

func (s *Server) sessions(ctx context.Context, in *sessionsInput) ([]api.SessionView, error) {
	k, err := s.kept(in.App, in.Service)
	if err != nil {
		return nil, err
	}
	defer k.Close()
	out := []api.SessionView{}
	if !k.owned() {
		if in.Owner != "" {
			return nil, holdfast.Errorf(holdfast.ErrInvalid, "owner: the sessions of service %s are shared, nobody owns them", in.Service)
		}
		all, err := k.Keys(ctx, int(in.Limit))
		for _, key := range all {
			out = append(out, viewKey(key))
		}
		return out, unreachable(err)
	}
	all, err := k.Sessions(ctx, in.Owner, in.From, in.Limit)
	for _, one := range all {
		out = append(out, viewSession(one))
	}
	return out, unreachable(err)
}

func viewSession(s ownership.Session) api.SessionView {
	return api.SessionView{Name: s.Name, Owner: s.Owner, Epoch: s.Epoch, Bytes: s.Bytes, Dies: s.Dies}
}

func viewKey(k ownership.Key) api.SessionView {
	return api.SessionView{Name: k.Name, DB: k.DB, Type: k.Type, Dies: k.Dies, State: k.Items}
}

// unreachable gives an error of a store its kind.
func unreachable(err error) error {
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
	k, err := s.kept(in.App, in.Service)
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
		return out, unreachable(err)
	}
	one, state, err := k.Session(ctx, in.Name)
	if err != nil {
		return nil, unreachable(err)
	}
	v := viewSession(one)
	v.State = [][]byte{state}
	return []api.SessionView{v}, nil
}

type moveSessionInput struct {
	ServicePath
	Body struct {
		Session string `json:"session" minLength:"1" maxLength:"512"`
		To      string `json:"to,omitempty" maxLength:"255" doc:"ID of a replica; left out: the one that owns the fewest"`
	}
}

func (s *Server) moveSession(ctx context.Context, in *moveSessionInput) (api.SessionView, error) {
	k, err := s.kept(in.App, in.Service)
	if err != nil {
		return api.SessionView{}, err
	}
	defer k.Close()
	now, _, missing := k.Session(ctx, in.Body.Session)
	seats, err := k.seats(ctx, now.Owner)
	if k.owned() && missing != nil {
		err = unreachable(missing)
	}
	if err != nil {
		return api.SessionView{}, err
	}
	to := seats.fewest()
	if in.Body.To != "" {
		if to = in.Body.To; !seats.has(to) && to != now.Owner {
			return api.SessionView{}, holdfast.Errorf(holdfast.ErrInvalid, "replica %s is none of service %s that is ready and may own sessions: `holdfast ps` lists them", to, in.Service)
		}
	}
	if _, err = k.Move(ctx, now.Name, to, k.sessions.HandOver.Std()); err != nil {
		return api.SessionView{}, unreachable(err)
	}
	now, _, err = k.Session(ctx, now.Name)
	return viewSession(now), unreachable(err)
}

// seats are the replicas that may own a service's sessions, with how many each has.
type seats []seat

type seat struct {
	replica  string
	sessions int64
}

func (s seats) has(replica string) bool {
	return slices.ContainsFunc(s, func(one seat) bool { return one.replica == replica })
}

// fewest returns the replica with the fewest sessions, which has one more from then on.
func (s seats) fewest() string {
	i := slices.Index(s, slices.MinFunc(s, func(a, b seat) int { return cmp.Compare(a.sessions, b.sessions) }))
	s[i].sessions++
	return s[i].replica
}

// seats returns the replicas that may have sessions of another's. There is one at least.
func (k *keptAt) seats(ctx context.Context, but string) (seats, error) {
	if !k.owned() {
		return nil, holdfast.Errorf(holdfast.ErrUnsupported, "the sessions of service %s are shared: any replica may answer", k.service.Name)
	}
	var out seats
	for _, r := range viewReplicas(k.snap, k.service.App, k.service.Name, false) {
		if r.ID == but || r.Desired != holdfast.Run || !r.Status.Ready || r.Closed {
			continue
		}
		n, err := k.Count(ctx, r.ID)
		if err != nil {
			return nil, unreachable(err)
		}
		out = append(out, seat{r.ID, n})
	}
	if len(out) == 0 {
		return nil, holdfast.Errorf(holdfast.ErrConflict, "service %s has no other replica that is ready and takes sessions", k.service.Name)
	}
	return out, nil
}

type drainSessionsInput struct {
	ServicePath
	Body struct {
		Replica string `json:"replica" minLength:"1" maxLength:"255" doc:"ID of the replica whose sessions are to go"`
		Undo    bool   `json:"undo,omitempty" doc:"Have it get new ones again; none is moved"`
	}
}

func (s *Server) drainSessions(ctx context.Context, in *drainSessionsInput) (api.Drained, error) {
	k, err := s.kept(in.App, in.Service)
	if err != nil {
		return api.Drained{}, err
	}
	defer k.Close()
	var done api.Drained
	if !in.Body.Undo {
		if _, err := k.seats(ctx, in.Body.Replica); err != nil {
			return done, err
		}
	}
	if err := s.closeReplica(ctx, in, !in.Body.Undo); err != nil || in.Body.Undo {
		return done, err
	}
	for range drainRounds {
		moved, err := k.empty(ctx, in.Body.Replica)
		done.Moved += moved
		if err != nil || moved == 0 {
			return done, err
		}
	}
	return done, nil
}

// drainRounds is how often it is looked for sessions that a replica got until every gateway knew that it is closed.
const drainRounds = 4

// closeReplica has a replica get no new sessions, or get them again.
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

// empty gives the sessions that a replica has to others, and returns how many.
func (k *keptAt) empty(ctx context.Context, replica string) (moved int, err error) {
	names, err := k.List(ctx, replica)
	if err != nil || len(names) == 0 {
		return 0, unreachable(err)
	}
	seats, err := k.seats(ctx, replica)
	if err != nil {
		return 0, err
	}
	for _, name := range names {
		_, err := k.Move(ctx, name, seats.fewest(), k.sessions.HandOver.Std())
		if errors.Is(err, ownership.ErrNone) {
			continue
		}
		if err != nil {
			return moved, unreachable(err)
		}
		moved++
	}
	return moved, nil
}

func (s *Server) exportSessions(_ context.Context, in *ServicePath) (*huma.StreamResponse, error) {
	k, err := s.kept(in.App, in.Service)
	if err != nil {
		return nil, err
	}
	return &huma.StreamResponse{Body: func(hctx huma.Context) {
		defer k.Close()
		_, w := humago.Unwrap(hctx)
		w.Header().Set("Content-Type", api.ContentTypeSessionDump)
		if _, err := k.Export(hctx.Context(), w); err != nil { // without its last line the dump is known not to be whole
			deedIn(hctx.Context()).end(err)
			s.cfg.Log.Warn("export sessions", "app", in.App, "service", in.Service, "err", err)
		}
	}}, nil
}

type importSessionsInput struct {
	ServicePath
	Replace bool `query:"replace" doc:"Also what is there already"`
}

func (s *Server) importSessions(_ context.Context, in *importSessionsInput) (*huma.StreamResponse, error) {
	k, err := s.kept(in.App, in.Service)
	if err != nil {
		return nil, err
	}
	return uploadOf(func(ctx context.Context, dump io.Reader) (any, error) {
		defer k.Close()
		done, err := k.Import(ctx, dump, in.Replace)
		return done, unreachable(err)
	}), nil
}
