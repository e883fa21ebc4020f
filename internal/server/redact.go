package server

import (
	"maps"
	"slices"
	"strings"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// hiddenValue replaces values that viewers must not see.
const hiddenValue = "(hidden)"

// seesValues reports whether the caller may see fields that can contain secrets. Viewers may not.
func (c caller) seesValues() bool { return c.role.Covers(deployer) }

// redactServices hides from viewers the fields of services that can contain secrets.
func (c caller) redactServices(services []api.ServiceView) {
	if c.seesValues() {
		return
	}
	for i := range services {
		services[i].Scaling = redactScale(services[i].Scaling)
		services[i].Routes = c.redactRoutes(services[i].Routes)
	}
}

// redactApp redacts an app's services for viewers. It also hides volume mount options, which can contain a password.
func (c caller) redactApp(v *api.AppView) {
	if c.seesValues() {
		return
	}
	c.redactServices(v.Services)
	v.Volumes = maps.Clone(v.Volumes)
	for key, volume := range v.Volumes {
		if volume.DriverOpts["o"] != "" {
			volume.DriverOpts = maps.Clone(volume.DriverOpts)
			volume.DriverOpts["o"] = hiddenValue
			v.Volumes[key] = volume
		}
	}
}

// redactRelease returns a release as the caller may see it. Viewers get no variable values and no passwords in URLs.
func (c caller) redactRelease(r holdfast.Release) holdfast.Release {
	if c.seesValues() {
		return r
	}
	s := &r.Spec
	r.Digest, s.Files = "", slices.Clone(s.Files) // a digest would allow guessing a password offline
	for i := range s.Files {
		s.Files[i].Digest = ""
	}
	s.Process.Env = withoutValues(s.Process.Env)
	s.Labels, s.DeployLabels = redactLabels(s.Labels), redactLabels(s.DeployLabels)
	s.Hooks = holdfast.Hooks{
		PreStart: hooksWithoutValues(s.Hooks.PreStart), PostStart: hooksWithoutValues(s.Hooks.PostStart), PreStop: hooksWithoutValues(s.Hooks.PreStop),
	}
	s.Scale, s.Routes = redactScale(s.Scale), c.redactRoutes(s.Routes)
	if s.Sessions != nil && s.Sessions.Store != "" {
		sessions := *s.Sessions
		sessions.Store = hiddenValue
		s.Sessions = &sessions
	}
	return r
}

func (c caller) redactRoutes(routes []holdfast.Route) []holdfast.Route {
	var out []holdfast.Route
	for _, r := range routes {
		out = append(out, c.redactRoute(r))
	}
	return out
}

// redactRoute hides from viewers the values of added headers, and the requests made to other servers.
func (c caller) redactRoute(r holdfast.Route) holdfast.Route {
	if c.seesValues() {
		return r
	}
	r.RequestHeaders, r.ResponseHeaders = redactEdits(r.RequestHeaders), redactEdits(r.ResponseHeaders)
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
		r.Auth = redactAuth(*r.Auth)
	}
	return r
}

// redactAuth returns a copy of a without the URL of forward authentication, and without the digests of keys.
func redactAuth(a holdfast.Auth) *holdfast.Auth {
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

func redactEdits(e *holdfast.HeaderEdits) *holdfast.HeaderEdits {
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

func redactScale(s *holdfast.Scale) *holdfast.Scale {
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

// redactLabels hides the options of Traefik middlewares, which hold password hashes and header values.
func redactLabels(labels map[string]string) map[string]string {
	labels = maps.Clone(labels)
	for name := range labels {
		if strings.HasPrefix(strings.ToLower(name), "traefik.http.middlewares.") {
			labels[name] = hiddenValue
		}
	}
	return labels
}
