package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/plan/rotation"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Authority issues user certificates.
type Authority interface {
	// Sign issues a PEM certificate for a DER certificate signing request. It returns ErrNotFound if this node lacks
	// the CA key, and ErrInvalid for a malformed request.
	Sign(request []byte, user string, life time.Duration) ([]byte, error)
	// Root returns the cluster's CA certificate as PEM.
	Root() []byte
	// Members returns the members' addresses as HOST:PORT, by node ID.
	Members() map[string]string
}

func (s *Server) routeUsers() {
	const tag = "users"
	handle(s, operation("GET /v1/users", "list-users", tag, "List the users"), s.users)
	handle(s, operation("POST /v1/users", "add-user", tag, "Create a user and issue a certificate"), s.addUser)
	handle(s, operation("PATCH /v1/users/{user}", "set-user", tag, "Change a user's role or apps; the certificate stays valid"), s.setUser)
	handle(s, operation("DELETE /v1/users/{user}", "remove-user", tag, "Remove a user and revoke the certificate"), s.removeUser)
	handle(s, operation("GET /v1/caller", "get-caller", tag, "Get the caller's identity and permissions"), s.getCaller)
	handle(s, operation("POST /v1/caller/certificate", "renew-certificate", tag, "Renew the caller's certificate"), s.renewCertificate)
}

// UserPath holds the path parameter that names a user.
type UserPath struct {
	User string `path:"user" maxLength:"63" doc:"Name of the user"`
}

type addUserInput struct{ Body api.UserRequest }

type setUserInput struct {
	UserPath
	Body api.UserChange
}

type renewInput struct {
	Body struct {
		Request []byte `json:"request" doc:"Certificate signing request, DER, for the key of the caller's current certificate"`
	}
}

func userKey(name string) string { return cluster.Identity{Kind: cluster.UserKind, ID: name}.Key() }

func userOf(a *holdfast.Principal) api.User {
	return api.User{Name: a.Name, Role: a.Role, Apps: a.Apps, Since: a.Since, Expires: a.Until, Once: a.Once}
}

func (s *Server) users(context.Context, *struct{}) ([]api.User, error) {
	out := []api.User{}
	for _, a := range s.cfg.State.Snapshot().Principals.All(string(cluster.UserKind) + "/") {
		if a.Removed.IsZero() {
			out = append(out, userOf(a))
		}
	}
	return out, nil
}

func (s *Server) getCaller(ctx context.Context, _ *struct{}) (api.CallerView, error) {
	c := callerIn(ctx)
	return api.CallerView{Who: c.who, Role: c.role, Apps: c.apps}, nil
}

func (s *Server) addUser(ctx context.Context, in *addUserInput) (api.UserGrant, error) {
	r := in.Body
	auditFrom(ctx).setObject(r.Name)
	if !cluster.ValidName(r.Name) {
		return api.UserGrant{}, holdfast.Errorf(holdfast.ErrInvalid, "user %q: want letters, digits and . _ @ -, at most 63", r.Name)
	}
	apps, err := scopeOf(r.Name, r.Role, r.Apps)
	if err != nil {
		return api.UserGrant{}, err
	}
	auditFrom(ctx).setDetail(api.User{Role: r.Role, Apps: apps}.Scope())
	life := cluster.UserLife
	if r.Lifetime > 0 {
		life = time.Duration(r.Lifetime) * time.Second
	}
	return s.grant(ctx, r.Request, r.Name, life, func(snap *store.Snapshot, tx *store.Tx, keyDigest string) (*holdfast.Principal, error) {
		if old, ok := snap.Principals.Get(userKey(r.Name)); ok && old.Removed.IsZero() && !r.Replace {
			return nil, holdfast.Errorf(holdfast.ErrConflict, "user %s already exists: run `holdfast cluster user rm %s` first, or use --replace", r.Name, r.Name)
		}
		tx.Event(holdfast.Event{Type: holdfast.IdentityAdmitted, Message: fmt.Sprintf("user %s was added by %s: %s", r.Name, callerIn(ctx).who, api.User{Role: r.Role, Apps: apps}.Scope())})
		return &holdfast.Principal{
			Identity: userKey(r.Name), Name: r.Name, Role: r.Role, Apps: apps, Since: tx.Now(),
			KeyDigest: keyDigest, Lifetime: holdfast.Duration(life), Once: r.Once,
		}, nil
	})
}

// scopeOf sorts and deduplicates a user's apps. It returns ErrInvalid for an admin or a metrics user who is limited to certain apps.
func scopeOf(name string, role holdfast.Role, apps []string) ([]string, error) {
	if role == holdfast.RoleAdmin && len(apps) > 0 {
		return nil, holdfast.Errorf(holdfast.ErrInvalid, "user %s: an admin cannot be limited to apps; use the role deployer or viewer with --app", name)
	}
	if role == holdfast.RoleMetrics && len(apps) > 0 {
		return nil, holdfast.Errorf(holdfast.ErrInvalid, "user %s: the role metrics cannot be limited to apps", name)
	}
	apps = slices.Clone(apps)
	slices.Sort(apps)
	return slices.Compact(apps), nil
}

// setUser changes a user's role or apps, effective from the next request.
func (s *Server) setUser(ctx context.Context, in *setUserInput) (api.User, error) {
	var user api.User
	err := s.update(ctx, func(snap *store.Snapshot, tx *store.Tx) error {
		a, err := findUser(snap, in.User)
		if err != nil {
			return err
		}
		next := *a
		next.Role = cmp.Or(in.Body.Role, a.Role)
		if in.Body.Apps != nil {
			next.Apps = *in.Body.Apps
		}
		if next.Apps, err = scopeOf(in.User, next.Role, next.Apps); err != nil {
			return err
		}
		tx.Put(&next)
		user = userOf(&next)
		auditFrom(ctx).setDetail(user.Scope())
		tx.Event(holdfast.Event{Type: holdfast.IdentityChanged, Message: fmt.Sprintf("user %s was changed to %s by %s (previously %s)", in.User, user.Scope(), callerIn(ctx).who, userOf(a).Scope())})
		return nil
	})
	return user, err
}

// findUser returns a user's principal. It returns ErrNotFound for an unknown or removed user.
func findUser(snap *store.Snapshot, name string) (*holdfast.Principal, error) {
	a, ok := snap.Principals.Get(userKey(name))
	if !ok || !a.Removed.IsZero() {
		return nil, holdfast.Errorf(holdfast.ErrNotFound, "no user %s; `holdfast cluster user ls` lists them", name)
	}
	return a, nil
}

// grant signs a request and stores the certificate's principal. The certificate is returned only if both succeed.
func (s *Server) grant(ctx context.Context, request []byte, name string, life time.Duration,
	admit func(*store.Snapshot, *store.Tx, string) (*holdfast.Principal, error),
) (api.UserGrant, error) {
	if s.cfg.Authority == nil {
		return api.UserGrant{}, holdfast.Errorf(holdfast.ErrUnsupported, "this agent does not accept remote connections (--listen off)")
	}
	cert, err := s.cfg.Authority.Sign(request, name, life)
	if errors.Is(err, holdfast.ErrNotFound) {
		return api.UserGrant{}, holdfast.Errorf(holdfast.ErrUnavailable, "this node does not have the CA key: run the command on a member (holdfast node ls)")
	}
	if err != nil {
		return api.UserGrant{}, err
	}
	digest, until, err := cluster.ReadGrant(cert)
	if err != nil {
		return api.UserGrant{}, err
	}
	var user api.User
	err = s.update(ctx, func(snap *store.Snapshot, tx *store.Tx) error {
		if err := rotation.Exclude(snap, tx); err != nil {
			return err
		}
		a, err := admit(snap, tx, digest)
		if err != nil {
			return err
		}
		a.Until = until
		tx.Put(a)
		user = userOf(a)
		return nil
	})
	if err != nil {
		return api.UserGrant{}, err
	}
	return api.UserGrant{User: user, Certificate: string(cert), Root: string(s.cfg.Authority.Root()), Nodes: s.cfg.Authority.Members()}, nil
}

// renewCertificate issues a new certificate for the caller's current key.
func (s *Server) renewCertificate(ctx context.Context, in *renewInput) (api.UserGrant, error) {
	name := callerIn(ctx).user
	if name == "" {
		return api.UserGrant{}, holdfast.Errorf(holdfast.ErrInvalid, "%s has no user certificate", callerIn(ctx).who)
	}
	auditFrom(ctx).setObject(name)
	a, ok := s.cfg.State.Snapshot().Principals.Get(userKey(name))
	if !ok {
		return api.UserGrant{}, holdfast.Errorf(holdfast.ErrNotFound, "no user %s", name)
	}
	return s.grant(ctx, in.Body.Request, name, time.Duration(a.Lifetime), func(snap *store.Snapshot, _ *store.Tx, keyDigest string) (*holdfast.Principal, error) {
		a, ok := snap.Principals.Get(userKey(name))
		switch {
		case !ok || !a.Removed.IsZero() || a.KeyDigest != keyDigest:
			return nil, holdfast.Errorf(holdfast.ErrForbidden, "user %s may only renew the certificate for their own key", name)
		case a.Once:
			return nil, holdfast.Errorf(holdfast.ErrForbidden, "the certificate of user %s cannot be renewed: ask an admin for a new one", name)
		}
		next := *a
		return &next, nil
	})
}

func (s *Server) removeUser(ctx context.Context, in *UserPath) (none, error) {
	return none{}, s.update(ctx, func(snap *store.Snapshot, tx *store.Tx) error {
		a, err := findUser(snap, in.User)
		if err != nil {
			return err
		}
		gone := *a
		gone.Removed, gone.By = tx.Now(), callerIn(ctx).who
		tx.Put(&gone)
		tx.Event(holdfast.Event{Type: holdfast.IdentityRemoved, Message: fmt.Sprintf("user %s was removed by %s", in.User, gone.By)})
		return nil
	})
}
