package render

import (
	"cmp"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// restricts reports whether r denies some clients, which an HTTPRoute cannot.
func restricts(r holdfast.Route) bool {
	return r.Auth != nil || r.BasicAuth != nil || len(r.Allow)+len(r.Deny) > 0 || r.Maintenance != nil
}

// guarded reports whether the service relies on the gateway for access control. None of its routes then has a backend, because an
// open one could carry forged identity headers. Without any routes, its requests would reach another service.
func (s *service) guarded() bool { return slices.ContainsFunc(s.Routes, restricts) }

// addRoutes adds an HTTPRoute for each of the service's routes.
func (s *service) addRoutes() {
	const key = "x-holdfast.route"
	switch {
	case len(s.Routes) == 0 || s.completes:
		return
	case s.Gateway == "":
		s.unsupported(key, "routes need a Gateway to attach to: name one with --gateway [NAMESPACE/]NAME")
		return
	case s.guarded():
		s.unsupported(key, "an HTTPRoute has no auth, basic_auth, allow, deny or maintenance, so all of the service's routes respond with 500: complete them with your gateway's own policies")
	}
	parent := gatewayv1.ParentReference{Name: gatewayv1.ObjectName(s.Gateway)}
	if namespace, name, ok := strings.Cut(s.Gateway, "/"); ok {
		parent = gatewayv1.ParentReference{Namespace: new(gatewayv1.Namespace(namespace)), Name: gatewayv1.ObjectName(name)}
	}
	for i, r := range s.Routes {
		s.checkRoute(r)
		route := &gatewayv1.HTTPRoute{TypeMeta: kind("gateway.networking.k8s.io/v1", "HTTPRoute"), ObjectMeta: s.meta(s.name)}
		if i > 0 {
			route.Name = fmt.Sprint(s.name, "-", i+1)
		}
		if r.Host != "" {
			route.Spec.Hostnames = []gatewayv1.Hostname{gatewayv1.Hostname(strings.ToLower(r.Host))}
		}
		route.Spec.ParentRefs, route.Spec.Rules = []gatewayv1.ParentReference{parent}, []gatewayv1.HTTPRouteRule{s.rule(r)}
		s.add(route)
	}
}

func (s *service) checkRoute(r holdfast.Route) {
	for _, c := range []struct {
		set      bool
		severity Severity
		key      string
	}{
		{r.RateLimit != nil, Unsupported, "rate_limit"},
		{r.MaxBodyBytes != 0, Unsupported, "max_body"},
		{r.CORS != nil, Unsupported, "cors"},
		{r.Rewrite != nil && r.Rewrite.Regexp != "", Unsupported, "rewrite"},
		{r.Retries != nil, Note, "retries"},
		{r.Compress != nil, Note, "compress"},
		{len(r.ErrorPages) > 0, Note, "error_pages"},
		{r.AccessLog != nil, Note, "access_log"},
	} {
		if c.set {
			s.report(c.severity, "x-holdfast.route", c.key, "%s of route %s is left out: it depends on your gateway's own policies", c.key, r.Name())
		}
	}
	if r.TLS != nil {
		s.report(Note, "x-holdfast.route", r.Host, "the Gateway must have the certificate for %s, and redirect HTTP to HTTPS", r.Host)
	}
}

func (s *service) backend(number uint16) gatewayv1.BackendObjectReference {
	return gatewayv1.BackendObjectReference{Name: gatewayv1.ObjectName(s.clusterIPName()), Port: new(gatewayv1.PortNumber(number))}
}

func (s *service) rule(r holdfast.Route) gatewayv1.HTTPRouteRule {
	rule := gatewayv1.HTTPRouteRule{Matches: matches(r)}
	if s.guarded() {
		return rule
	}
	add := func(f gatewayv1.HTTPRouteFilter) { rule.Filters = append(rule.Filters, f) }
	if r.TLS != nil && r.TLS.HSTS > 0 {
		edits := *cmp.Or(r.ResponseHeaders, &holdfast.HeaderEdits{})
		edits.Set = map[string]string{"Strict-Transport-Security": fmt.Sprint("max-age=", seconds(r.TLS.HSTS))}
		maps.Copy(edits.Set, cmp.Or(r.ResponseHeaders, &edits).Set)
		r.ResponseHeaders = &edits
	}
	if r.ResponseHeaders != nil {
		add(gatewayv1.HTTPRouteFilter{Type: gatewayv1.HTTPRouteFilterResponseHeaderModifier, ResponseHeaderModifier: headerFilter(r.ResponseHeaders)})
	}
	if r.Redirect != nil {
		add(gatewayv1.HTTPRouteFilter{Type: gatewayv1.HTTPRouteFilterRequestRedirect, RequestRedirect: s.redirect(r)})
		return rule
	}
	if r.RequestHeaders != nil {
		add(gatewayv1.HTTPRouteFilter{Type: gatewayv1.HTTPRouteFilterRequestHeaderModifier, RequestHeaderModifier: headerFilter(r.RequestHeaders)})
	}
	if path := s.newPath(r, len(rule.Matches)); path != nil {
		add(gatewayv1.HTTPRouteFilter{Type: gatewayv1.HTTPRouteFilterURLRewrite, URLRewrite: &gatewayv1.HTTPURLRewriteFilter{Path: path}})
	}
	if m := r.Mirror; m != nil && s.services[m.Service] != nil {
		mirror := &gatewayv1.HTTPRequestMirrorFilter{BackendRef: s.services[m.Service].backend(m.Port), Percent: new(int32(m.Percent))}
		add(gatewayv1.HTTPRouteFilter{Type: gatewayv1.HTTPRouteFilterRequestMirror, RequestMirror: mirror})
	}
	if r.Timeout > 0 {
		rule.Timeouts = &gatewayv1.HTTPRouteTimeouts{BackendRequest: new(gatewayv1.Duration(fmt.Sprint(min(seconds(r.Timeout), 99_999), "s")))}
	}
	rule.BackendRefs = []gatewayv1.HTTPBackendRef{{BackendRef: gatewayv1.BackendRef{BackendObjectReference: s.backend(r.Port)}}}
	return rule
}

// matches returns one match for each of the route's methods.
func matches(r holdfast.Route) (all []gatewayv1.HTTPRouteMatch) {
	m := gatewayv1.HTTPRouteMatch{Path: &gatewayv1.HTTPPathMatch{Type: new(gatewayv1.PathMatchPathPrefix), Value: new(cmp.Or(r.PathPrefix, "/"))}}
	if r.Regexp != "" {
		m.Path = &gatewayv1.HTTPPathMatch{Type: new(gatewayv1.PathMatchRegularExpression), Value: &r.Regexp}
	} else if r.Exact {
		m.Path.Type = new(gatewayv1.PathMatchExact)
	}
	for _, c := range r.Headers {
		header := gatewayv1.HTTPHeaderMatch{Name: gatewayv1.HTTPHeaderName(c.Name), Value: cmp.Or(c.Value, c.Regexp, ".*")}
		if c.Value == "" {
			header.Type = new(gatewayv1.HeaderMatchRegularExpression)
		}
		m.Headers = append(m.Headers, header)
	}
	for _, c := range r.Query {
		parameter := gatewayv1.HTTPQueryParamMatch{Name: gatewayv1.HTTPHeaderName(c.Name), Value: cmp.Or(c.Value, c.Regexp, ".*")}
		if c.Value == "" {
			parameter.Type = new(gatewayv1.QueryParamMatchRegularExpression)
		}
		m.QueryParams = append(m.QueryParams, parameter)
	}
	if len(r.Methods) == 0 {
		return append(all, m)
	}
	for _, method := range r.Methods {
		m.Method = new(gatewayv1.HTTPMethod(method))
		all = append(all, m)
	}
	return all
}

// newPath returns the change of the route's path, or nil.
func (s *service) newPath(r holdfast.Route, matches int) *gatewayv1.HTTPPathModifier {
	prefix := "/"
	if r.Rewrite != nil && r.Rewrite.Prefix != "" {
		prefix = r.Rewrite.Prefix
	} else if !r.Strip {
		return nil
	}
	switch {
	case r.Exact:
		return &gatewayv1.HTTPPathModifier{Type: gatewayv1.FullPathHTTPPathModifier, ReplaceFullPath: &prefix}
	case matches > 1 || r.Regexp != "":
		s.report(Invalid, "x-holdfast.route", r.PathPrefix, "an HTTPRoute replaces a prefix only for one method or all: write a route for each")
	}
	return &gatewayv1.HTTPPathModifier{Type: gatewayv1.PrefixMatchHTTPPathModifier, ReplacePrefixMatch: &prefix}
}

func (s *service) redirect(r holdfast.Route) *gatewayv1.HTTPRequestRedirectFilter {
	to := r.Redirect
	f := &gatewayv1.HTTPRequestRedirectFilter{StatusCode: &to.Code, Path: s.newPath(r, len(r.Methods))}
	if to.Code != http.StatusMovedPermanently && to.Code != http.StatusFound {
		s.report(Note, "x-holdfast.route", "redirect", "a redirect with code %d is rejected by older versions of the Gateway API; 301 and 302 always work", to.Code)
	}
	if to.Scheme != "" {
		f.Scheme = &to.Scheme
	}
	if to.Host != "" {
		f.Hostname = new(gatewayv1.PreciseHostname(strings.ToLower(to.Host)))
	}
	if to.Port != 0 {
		f.Port = new(gatewayv1.PortNumber(to.Port))
	}
	if to.Path != "" {
		f.Path = &gatewayv1.HTTPPathModifier{Type: gatewayv1.FullPathHTTPPathModifier, ReplaceFullPath: &to.Path}
	}
	return f
}

func headerFilter(edits *holdfast.HeaderEdits) *gatewayv1.HTTPHeaderFilter {
	list := func(fields map[string]string) (headers []gatewayv1.HTTPHeader) {
		for _, name := range slices.Sorted(maps.Keys(fields)) {
			headers = append(headers, gatewayv1.HTTPHeader{Name: gatewayv1.HTTPHeaderName(name), Value: fields[name]})
		}
		return headers
	}
	return &gatewayv1.HTTPHeaderFilter{Set: list(edits.Set), Add: list(edits.Add), Remove: edits.Remove}
}
