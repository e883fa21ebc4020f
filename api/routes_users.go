package api

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/plan/rotation"
	"github.com/holdfast/holdfast/internal/store"
)

// Authority makes the certificates of users.
type Authority interface {
	// Sign makes a certificate, PEM, for the key that a certificate request, DER, is for. ErrNotFound on a node that
	// does not hold the cluster's key, ErrInvalid when the request is none.
	Sign(request []byte, user string, life time.Duration) ([]byte, error)
	// Root is the cluster's certificate, PEM.
	Root() []byte
	// Members is where the nodes that hold the state listen, HOST:PORT by ID.
	Members() map[string]string
}

func (s *Server) routeUsers() {
	const tag = "users"
	handle(s, operation("GET /v1/users", "list-users", tag, "List the users"), s.users)
	handle(s, operation("POST /v1/users", "add-user", tag, "Make a certificate for a user"), s.addUser)
	handle(s, operation("PATCH /v1/users/{user}", "set-user", tag, "Change what a user may do; his certificate stays"), s.setUser)
	handle(s, operation("DELETE /v1/users/{user}", "remove-user", tag, "Refuse a user from now on"), s.removeUser)
	handle(s, operation("GET /v1/caller", "get-caller", tag, "Who the caller is, and what he may do"), s.whoCalls)
	handle(s, operation("POST /v1/caller/certificate", "renew-certificate", tag, "Renew the caller's certificate"), s.renewCertificate)
}

// User is somebody who may talk to the cluster from elsewhere.
type User struct {
	Name    string        `json:"name"`
	Role    holdfast.Role `json:"role"`
	Apps    []string      `json:"apps,omitempty" doc:"That he may see and touch; none: all"`
	Since   time.Time     `json:"since"`
	Expires time.Time     `json:"expires" doc:"When the newest certificate ends"`
	Once    bool          `json:"once,omitempty" doc:"It is not renewed"`
}

// CallerView is who sends requests.
type CallerView struct {
	Who  string        `json:"who"`
	Role holdfast.Role `json:"role"`
	Apps []string      `json:"apps,omitempty" doc:"That he may see and touch; none: all"`
}

// UserRequest asks for a user. The key that the certificate is for stays where the request was made.
type UserRequest struct {
	Name    string        `json:"name" minLength:"1" maxLength:"63"`
	Role    holdfast.Role `json:"role" enum:"admin,deployer,viewer"`
	Apps    []string      `json:"apps,omitempty" maxItems:"100" doc:"That he may see and touch; none: all"`
	Life    int           `json:"life,omitempty" minimum:"60" maximum:"31622400" doc:"Seconds that a certificate is good for; 90 days when left out"`
	Once    bool          `json:"once,omitempty" doc:"Let him not renew it"`
	Replace bool          `json:"replace,omitempty" doc:"Also when there is a user of that name, whose certificate is refused then"`
	Request []byte        `json:"request" doc:"Certificate request, DER"`
}

// UserChange is what a user is to be from now on. What is left out stays as it is.
type UserChange struct {
	Role holdfast.Role `json:"role,omitempty" enum:"admin,deployer,viewer"`
	Apps *[]string     `json:"apps,omitempty" maxItems:"100" doc:"That he may see and touch; empty: all"`
}

// UserGrant is a user's certificate, and what he needs to use it.
type UserGrant struct {
	User        User              `json:"user"`
	Certificate string            `json:"certificate" doc:"PEM"`
	Root        string            `json:"root" doc:"Certificate of the cluster, PEM"`
	Nodes       map[string]string `json:"nodes" doc:"Where to reach the cluster, host:port by node ID"`
}

// UserPath is the part of a path that names a user.
type UserPath struct {
	User string `path:"user" maxLength:"63" doc:"Name of the user"`
}

type addUserInput struct{ Body UserRequest }

type setUserInput struct {
	UserPath
	Body UserChange
}

type renewInput struct {
	Body struct {
		Request []byte `json:"request" doc:"Certificate request, DER, for the key of the certificate that it is made with"`
	}
}

// Scope says what a user may do, and of which apps.
func (u User) Scope() string { return scopeText(u.Role, u.Apps) }

func userKey(name string) string { return cluster.Identity{Kind: cluster.UserKind, ID: name}.Key() }

func userOf(a *holdfast.Admission) User {
	return User{Name: a.Name, Role: a.Role, Apps: a.Apps, Since: a.Since, Expires: a.Until, Once: a.Once}
}

func (s *Server) users(context.Context, *struct{}) ([]User, error) {
	out := []User{}
	for _, a := range s.cfg.State.Snapshot().Admissions.All(string(cluster.UserKind) + "/") {
		if a.Removed.IsZero() {
			out = append(out, userOf(a))
		}
	}
	return out, nil
}

func (s *Server) whoCalls(ctx context.Context, _ *struct{}) (CallerView, error) {
	c := callerIn(ctx)
	return CallerView{Who: c.who, Role: c.role, Apps: c.apps}, nil
}

func (s *Server) addUser(ctx context.Context, in *addUserInput) (UserGrant, error) {
	r := in.Body
	deedIn(ctx).about(r.Name)
	if !cluster.ValidName(r.Name) {
		return UserGrant{}, holdfast.Errorf(holdfast.ErrInvalid, "user %q: want letters, digits and . _ @ -, at most 63", r.Name)
	}
	apps, err := scopeOf(r.Name, r.Role, r.Apps)
	if err != nil {
		return UserGrant{}, err
	}
	deedIn(ctx).detail(scopeText(r.Role, apps))
	life := cluster.UserLife
	if r.Life > 0 {
		life = time.Duration(r.Life) * time.Second
	}
	return s.grant(ctx, r.Request, r.Name, life, func(snap *store.Snapshot, tx *store.Tx, keyDigest string) (*holdfast.Admission, error) {
		if old, ok := snap.Admissions.Get(userKey(r.Name)); ok && old.Removed.IsZero() && !r.Replace {
			return nil, holdfast.Errorf(holdfast.ErrConflict, "user %s is there already: `holdfast cluster user rm %s` first, or give --replace", r.Name, r.Name)
		}
		tx.Event(holdfast.Event{Type: holdfast.IdentityAdmitted, Message: fmt.Sprintf("user %s was let in by %s: %s", r.Name, callerIn(ctx).who, scopeText(r.Role, apps))})
		return &holdfast.Admission{
			Identity: userKey(r.Name), Name: r.Name, Role: r.Role, Apps: apps, Since: tx.Now(),
			KeyDigest: keyDigest, Life: holdfast.Duration(life), Once: r.Once,
		}, nil
	})
}

// scopeOf returns the apps of a user, sorted, each once. ErrInvalid for an admin of some apps.
func scopeOf(name string, role holdfast.Role, apps []string) ([]string, error) {
	if role == holdfast.RoleAdmin && len(apps) > 0 {
		return nil, holdfast.Errorf(holdfast.ErrInvalid, "user %s: an admin may do everything; give the role deployer or viewer with --app", name)
	}
	apps = slices.Clone(apps)
	slices.Sort(apps)
	return slices.Compact(apps), nil
}

// setUser gives a user another role or other apps, from his next request on.
func (s *Server) setUser(ctx context.Context, in *setUserInput) (User, error) {
	var user User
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
		deedIn(ctx).detail(user.Scope())
		tx.Event(holdfast.Event{Type: holdfast.IdentityChanged, Message: fmt.Sprintf("user %s was made %s by %s, instead of %s", in.User, user.Scope(), callerIn(ctx).who, userOf(a).Scope())})
		return nil
	})
	return user, err
}

// findUser returns the admission of a user. ErrNotFound, also of one that was removed.
func findUser(snap *store.Snapshot, name string) (*holdfast.Admission, error) {
	a, ok := snap.Admissions.Get(userKey(name))
	if !ok || !a.Removed.IsZero() {
		return nil, holdfast.Errorf(holdfast.ErrNotFound, "no user %s; `holdfast cluster user ls` lists them", name)
	}
	return a, nil
}

func scopeText(role holdfast.Role, apps []string) string {
	if len(apps) == 0 {
		return string(role) + " of all apps"
	}
	return fmt.Sprintf("%s of %s", role, strings.Join(apps, ", "))
}

// grant signs a request and writes the admission that belongs to the certificate, both or neither.
func (s *Server) grant(ctx context.Context, request []byte, name string, life time.Duration,
	admit func(*store.Snapshot, *store.Tx, string) (*holdfast.Admission, error),
) (UserGrant, error) {
	if s.cfg.Authority == nil {
		return UserGrant{}, holdfast.Errorf(holdfast.ErrUnsupported, "this agent listens for nobody (--listen off)")
	}
	cert, err := s.cfg.Authority.Sign(request, name, life)
	if errors.Is(err, holdfast.ErrNotFound) {
		return UserGrant{}, holdfast.Errorf(holdfast.ErrUnavailable, "this node does not hold the cluster's key: ask a member (holdfast node ls)")
	}
	if err != nil {
		return UserGrant{}, err
	}
	digest, until, err := cluster.ReadGrant(cert)
	if err != nil {
		return UserGrant{}, err
	}
	var user User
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
		return UserGrant{}, err
	}
	return UserGrant{User: user, Certificate: string(cert), Root: string(s.cfg.Authority.Root()), Nodes: s.cfg.Authority.Members()}, nil
}

// renewCertificate makes a new certificate for the key that the caller's is for.
func (s *Server) renewCertificate(ctx context.Context, in *renewInput) (UserGrant, error) {
	name := callerIn(ctx).user
	if name == "" {
		return UserGrant{}, holdfast.Errorf(holdfast.ErrInvalid, "%s has no certificate of a user", callerIn(ctx).who)
	}
	deedIn(ctx).about(name)
	a, ok := s.cfg.State.Snapshot().Admissions.Get(userKey(name))
	if !ok {
		return UserGrant{}, holdfast.Errorf(holdfast.ErrNotFound, "no user %s", name)
	}
	return s.grant(ctx, in.Body.Request, name, time.Duration(a.Life), func(snap *store.Snapshot, _ *store.Tx, keyDigest string) (*holdfast.Admission, error) {
		a, ok := snap.Admissions.Get(userKey(name))
		switch {
		case !ok || !a.Removed.IsZero() || a.KeyDigest != keyDigest:
			return nil, holdfast.Errorf(holdfast.ErrForbidden, "user %s may renew the certificate of his own key alone", name)
		case a.Once:
			return nil, holdfast.Errorf(holdfast.ErrForbidden, "the certificate of user %s is not renewed: ask an admin for another", name)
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
