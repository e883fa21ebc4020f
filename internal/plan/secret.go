package plan

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// SecretUsers returns the keys of the services whose current or stable release mounts s, and of those among them whose current
// release has other content.
func SecretUsers(snap *store.Snapshot, s *holdfast.Secret) (users, outdated []string) {
	digest := digestOf(s.Data)
	for key, svc := range snap.Services.All("") {
		if svc.Removing || !mayMount(s, svc.App, false) {
			continue
		}
		for _, number := range []int{svc.Release, svc.Stable} {
			rel, ok := snap.Releases.Get(store.ReleaseKey(svc.App, svc.Name, number))
			if !ok || rel.Spec.OneOff != nil {
				continue
			}
			if i := slices.IndexFunc(rel.Spec.Files, func(m holdfast.FileMount) bool { return m.External == s.Name && m.Secret != s.Config }); i >= 0 {
				if users = append(users, key); number == svc.Release && rel.Spec.Files[i].Digest != digest {
					outdated = append(outdated, key)
				}
				break
			}
		}
	}
	return users, outdated
}

func mayMount(s *holdfast.Secret, app string, scoped bool) bool {
	return slices.Contains(s.Apps, app) || len(s.Apps) == 0 && !scoped
}

// PutSecret returns the actions that create or replace an external secret or config. It returns ErrConflict if an app that
// mounts it would lose access.
func PutSecret(snap *store.Snapshot, s *holdfast.Secret) ([]Action, error) {
	if old, ok := snap.Secrets.Get(store.SecretKey(s.Name, s.Config)); ok {
		users, _ := SecretUsers(snap, old)
		for _, key := range users {
			if app, _, _ := strings.Cut(key, "/"); !mayMount(s, app, false) {
				return nil, holdfast.Errorf(holdfast.ErrConflict, "%s is in use by %s: add --app %s, or deploy the app without it first", s, key, app)
			}
		}
	}
	if err := sameVersion(snap); err != nil {
		return nil, fmt.Errorf("store %s: %w", s, err)
	}
	actions := []Action{{Text: "store " + s.String(), puts: []any{s}}}
	if len(s.Apps) > 0 {
		actions[0].Text += " for " + strings.Join(s.Apps, ", ")
	}
	_, outdated := SecretUsers(snap, s)
	for _, key := range outdated {
		actions = append(actions, Action{Note: true, Text: "service " + key + " still has the earlier content", Reason: "run holdfast up to roll out the new one"})
	}
	return actions, nil
}

// sameVersion refuses the cluster's first secret during an upgrade. A member that predates external secrets would not hide
// them from workers.
func sameVersion(snap *store.Snapshot) error {
	versions := map[string]bool{}
	for id, n := range snap.Nodes.All("") {
		if n.Version != "" && n.Port != 0 && !snap.Removed(id) {
			versions[n.Version] = true
		}
	}
	if len(versions) > 1 && snap.Secrets.Len() == 0 {
		return holdfast.Errorf(holdfast.ErrConflict, "the nodes run versions %s: finish holdfast cluster upgrade first", strings.Join(sortedKeys(versions), ", "))
	}
	return nil
}

// RemoveSecret returns the action that removes s. It returns ErrConflict if a service mounts it.
func RemoveSecret(snap *store.Snapshot, s *holdfast.Secret) ([]Action, error) {
	if users, _ := SecretUsers(snap, s); len(users) > 0 {
		return nil, holdfast.Errorf(holdfast.ErrConflict, "%s is in use by %s: deploy without it first", s, strings.Join(users, ", "))
	}
	return []Action{{Text: "remove " + s.String(), deletes: []any{s}, uses: true}}, nil
}

// ResolveSecrets copies the content of the external secrets and configs that d mounts into d. scoped means that the deploying
// user is limited to some apps. The error lists all that are missing (ErrNotFound) or not granted to the app (ErrForbidden).
func ResolveSecrets(snap *store.Snapshot, d *holdfast.Deployment, scoped bool) error {
	missing := map[string]error{}
	for _, spec := range d.Services {
		for i := range spec.Files {
			m := &spec.Files[i]
			if m.External == "" {
				continue
			}
			key := store.SecretKey(m.External, !m.Secret)
			s, ok := snap.Secrets.Get(key)
			if !ok || !mayMount(s, d.Name, scoped) {
				missing[key] = fmt.Errorf("service %s: %w", spec.Name, missingSecret(m, d.Name, ok))
				continue
			}
			m.Digest = digestOf(s.Data)
			if !slices.ContainsFunc(d.Files, func(f holdfast.File) bool { return f.Name == m.Name && f.Digest == m.Digest }) {
				d.Files = append(d.Files, holdfast.File{App: d.Name, Name: m.Name, Secret: m.Secret, Digest: m.Digest, Data: s.Data})
			}
		}
	}
	var errs []error
	for _, key := range sortedKeys(missing) {
		errs = append(errs, missing[key])
	}
	return errors.Join(errs...)
}

func missingSecret(m *holdfast.FileMount, app string, exists bool) error {
	s, name := holdfast.Secret{Name: m.External, Config: !m.Secret}, m.External
	if s.Config {
		name = "--config " + name
	}
	if exists {
		return holdfast.Errorf(holdfast.ErrForbidden, "external %s is not granted to app %s: an admin can add the app with holdfast secret update %s --app %[2]s", s, app, name)
	}
	return holdfast.Errorf(holdfast.ErrNotFound, "external %s does not exist: create it with holdfast secret create %s FILE", s, name)
}
