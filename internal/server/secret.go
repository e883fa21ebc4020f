package server

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/holdfast/holdfast/internal/plan"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/validate"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func (s *Server) routeSecrets() {
	const tag = "secrets"
	handle(s, operation("GET /v1/secrets", "list-secrets", tag, "List the external secrets and configs, without their content"), s.listSecrets)
	handle(s, operation("POST /v1/secrets/{secret}", "create-secret", tag, "Create an external secret or config"), s.createSecret)
	handle(s, operation("PATCH /v1/secrets/{secret}", "update-secret", tag, "Change the content or the apps of an external secret or config"), s.updateSecret)
	handle(s, operation("DELETE /v1/secrets/{secret}", "remove-secret", tag, "Remove an external secret or config that no service mounts"), s.removeSecret)
}

// SecretPath holds the parameters that name an external secret or config.
type SecretPath struct {
	Name   string `path:"secret" maxLength:"200" doc:"Name of the secret or config"`
	Config bool   `query:"config" doc:"It is a config"`
}

type secretInput struct {
	SecretPath
	Body api.SecretRequest
}

func (s *Server) listSecrets(ctx context.Context, _ *struct{}) ([]api.SecretView, error) {
	c, snap, out := callerIn(ctx), s.cfg.State.Snapshot(), []api.SecretView{}
	for _, stored := range snap.Secrets.All("") {
		seen := *stored
		if seen.Apps = filterVisible(ctx, slices.Clone(seen.Apps), caller.sees); c.scoped() && len(seen.Apps) == 0 {
			continue
		}
		v := api.SecretView{Name: seen.Name, Config: seen.Config, Apps: seen.Apps, Updated: seen.Updated}
		v.UsedBy, v.Outdated = plan.SecretUsers(snap, &seen)
		out = append(out, v)
	}
	return out, s.holds("external secrets")
}

func (s *Server) createSecret(ctx context.Context, in *secretInput) (api.Changes, error) {
	return s.commit(ctx, false, func(snap *store.Snapshot, now time.Time) ([]plan.Action, error) {
		c := callerIn(ctx)
		secret := holdfast.Secret{Name: in.Name, Config: in.Config, Apps: c.apps}
		if !c.sees(plan.NamedAfter(snap, in.Name)) { // else the caller could read what an admin later stores under the name
			return nil, holdfast.Errorf(holdfast.ErrForbidden, "%s may not create %s: its name must begin with %s_, and with no other app's name", c, secret, strings.Join(c.apps, "_ or "))
		}
		if _, taken := snap.Secrets.Get(store.SecretKey(in.Name, in.Config)); taken {
			return nil, holdfast.Errorf(holdfast.ErrConflict, "%s already exists: choose another name, or change it with holdfast secret update", secret)
		}
		return in.put(snap, c, secret, now)
	})
}

func (s *Server) updateSecret(ctx context.Context, in *secretInput) (api.Changes, error) {
	return s.commit(ctx, false, func(snap *store.Snapshot, now time.Time) ([]plan.Action, error) {
		secret, err := s.ownSecret(snap, callerIn(ctx), in.SecretPath)
		if err != nil {
			return nil, err
		}
		return in.put(snap, callerIn(ctx), *secret, now)
	})
}

// put plans to store secret with the changes in the request.
func (in *secretInput) put(snap *store.Snapshot, c caller, secret holdfast.Secret, now time.Time) ([]plan.Action, error) {
	if secret.Updated = now; len(in.Body.Data) > 0 {
		secret.Data = in.Body.Data
	}
	if len(in.Body.Apps) > 0 {
		secret.Apps = slices.Compact(slices.Sorted(slices.Values(in.Body.Apps)))
	}
	if err := c.mayManage(snap, &secret); err != nil {
		return nil, err
	}
	if err := validate.Secret(&secret); err != nil {
		return nil, err
	}
	return plan.PutSecret(snap, &secret)
}

func (s *Server) removeSecret(ctx context.Context, in *SecretPath) (api.Changes, error) {
	return s.commit(ctx, false, func(snap *store.Snapshot, _ time.Time) ([]plan.Action, error) {
		secret, err := s.ownSecret(snap, callerIn(ctx), *in)
		if err != nil {
			return nil, err
		}
		return plan.RemoveSecret(snap, secret)
	})
}

// ownSecret returns a secret that c may change.
func (s *Server) ownSecret(snap *store.Snapshot, c caller, at SecretPath) (*holdfast.Secret, error) {
	if err := s.holds("external secrets"); err != nil {
		return nil, err
	}
	secret, ok := snap.Secrets.Get(store.SecretKey(at.Name, at.Config))
	if !ok {
		return nil, holdfast.Errorf(holdfast.ErrNotFound, "no %s: see holdfast secret ls", holdfast.Secret{Name: at.Name, Config: at.Config})
	}
	return secret, c.mayManage(snap, secret)
}

// mayManage refuses a secret that apps outside the caller's scope may mount. It also refuses one that a service with access to
// its node mounts, because the content may be a script.
func (c caller) mayManage(snap *store.Snapshot, secret *holdfast.Secret) error {
	if c.role == admin {
		return nil
	}
	if c.scoped() && (len(secret.Apps) == 0 || slices.ContainsFunc(secret.Apps, func(app string) bool { return !c.sees(app) })) {
		return holdfast.Errorf(holdfast.ErrForbidden, "%s may not manage %s: it is not limited to the caller's apps", c, secret)
	}
	users, _ := plan.SecretUsers(snap, secret)
	for _, rel := range activeReleases(snap, "") {
		if !slices.Contains(users, store.ServiceKey(rel.App, rel.Service)) {
			continue
		}
		if what := privilegedReason(snap, rel.App, &rel.Spec); what != "" {
			return c.needsAdmin("manage %s, because service %s mounts it and has %s", secret, rel.Service, what)
		}
	}
	return nil
}
