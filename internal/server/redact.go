package server

import (
	"maps"
	"slices"
	"strings"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/api"
)

// hiddenValue stands where viewers must not see a value.
const hiddenValue = "(hidden)"

// seesValues reports whether the caller may see what secrets may be written into: viewers may not.
func (c caller) seesValues() bool { return c.role.Covers(deployer) }

// shown hides from viewers what of services may hold a secret.
func (c caller) shown(services []api.ServiceView) {
	if c.seesValues() {
		return
	}
	for i := range services {
		services[i].Scaling = shownScale(services[i].Scaling)
		services[i].Routes = c.shownRoutes(services[i].Routes)
	}
}

// shownApp hides from viewers what shown does, and the mount options of volumes, which may hold a server's password.
func (c caller) shownApp(v *api.AppView) {
	if c.seesValues() {
		return
	}
	c.shown(v.Services)
	v.Volumes = maps.Clone(v.Volumes)
	for key, volume := range v.Volumes {
		if volume.DriverOpts["o"] != "" {
			volume.DriverOpts = maps.Clone(volume.DriverOpts)
			volume.DriverOpts["o"] = hiddenValue
			v.Volumes[key] = volume
		}
	}
}

// shownRelease is a release as the caller sees it: for viewers variables have no values, and addresses no passwords.
func (c caller) shownRelease(r holdfast.Release) holdfast.Release {
	if c.seesValues() {
		return r
	}
	s := &r.Spec
	r.Digest, s.Files = "", slices.Clone(s.Files) // a digest lets its reader test guesses of a password
	for i := range s.Files {
		s.Files[i].Digest = ""
	}
	s.Process.Env = withoutValues(s.Process.Env)
	s.Hooks = holdfast.Hooks{
		PreStart: hooksWithoutValues(s.Hooks.PreStart), PostStart: hooksWithoutValues(s.Hooks.PostStart), PreStop: hooksWithoutValues(s.Hooks.PreStop),
	}
	s.Scale, s.Routes = shownScale(s.Scale), c.shownRoutes(s.Routes)
	if s.Sessions != nil && s.Sessions.Store != "" {
		sessions := *s.Sessions
		sessions.Store = hiddenValue
		s.Sessions = &sessions
	}
	return r
}

func (c caller) shownRoutes(routes []holdfast.Route) []holdfast.Route {
	var out []holdfast.Route
	for _, r := range routes {
		out = append(out, c.shownRoute(r))
	}
	return out
}

// shownRoute hides from viewers the values of header fields that are added, and what is asked of other servers.
func (c caller) shownRoute(r holdfast.Route) holdfast.Route {
	if c.seesValues() {
		return r
	}
	r.RequestHeaders, r.ResponseHeaders = shownEdits(r.RequestHeaders), shownEdits(r.ResponseHeaders)
	r.Headers, r.Query = slices.Clone(r.Headers), slices.Clone(r.Query)
	for _, conditions := range [][]holdfast.RouteCondition{r.Headers, r.Query} {
		for i := range conditions {
			if conditions[i].Value != "" {
				conditions[i].Value = hiddenValue
			}
		}
	}
	if r.BasicAuth != nil {
		basic := *r.BasicAuth
		basic.Users.Digest = ""
		r.BasicAuth = &basic
	}
	if r.Auth != nil {
		r.Auth = shownAuth(*r.Auth)
	}
	return r
}

// shownAuth returns a copy of a without the URL of forward authentication, and without the digests of keys.
func shownAuth(a holdfast.Auth) *holdfast.Auth {
	if a.Forward != nil && a.Forward.URL != "" {
		a.Forward = new(*a.Forward)
		a.Forward.URL = hiddenValue
	}
	if a.APIKeys != nil {
		a.APIKeys = new(*a.APIKeys)
		a.APIKeys.Keys.Digest = ""
	}
	if a.JWT != nil {
		a.JWT = new(*a.JWT)
		a.JWT.Secret, a.JWT.KeySet = withoutDigest(a.JWT.Secret), withoutDigest(a.JWT.KeySet)
	}
	return &a
}

func withoutDigest(ref *holdfast.FileRef) *holdfast.FileRef {
	if ref == nil {
		return nil
	}
	return &holdfast.FileRef{Name: ref.Name}
}

func shownEdits(e *holdfast.HeaderEdits) *holdfast.HeaderEdits {
	if e == nil {
		return nil
	}
	out := &holdfast.HeaderEdits{Remove: e.Remove, Set: maps.Clone(e.Set), Add: maps.Clone(e.Add)}
	for _, edits := range []map[string]string{out.Set, out.Add} {
		for name := range edits {
			edits[name] = hiddenValue
		}
	}
	return out
}

func shownScale(s *holdfast.Scale) *holdfast.Scale {
	if s == nil {
		return nil
	}
	out := *s
	if out.Webhook != "" {
		out.Webhook = hiddenValue
	}
	out.Signals = slices.Clone(s.Signals)
	for i := range out.Signals {
		if out.Signals[i].URL != "" {
			out.Signals[i].URL = hiddenValue
		}
	}
	return &out
}

func withoutValues(env []string) []string {
	var out []string
	for _, e := range env {
		name, _, _ := strings.Cut(e, "=")
		out = append(out, name+"="+hiddenValue)
	}
	return out
}

func hooksWithoutValues(hooks []holdfast.Hook) []holdfast.Hook {
	var out []holdfast.Hook
	for _, h := range hooks {
		h.Env = withoutValues(h.Env)
		out = append(out, h)
	}
	return out
}
