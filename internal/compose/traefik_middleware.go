package compose

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"

	"github.com/holdfast/holdfast/internal/validate"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// maxMiddlewares bounds the middlewares of a router, since chains can form a cycle.
const maxMiddlewares = 64

var errOnlyRedirects = errors.New("it only redirects to HTTPS, as every route with TLS does")

// applyMiddlewares gives r the effect of the named middlewares. It returns an error unless every option of each is translated.
func (e *entry) applyMiddlewares(r *traefikRoute, names []string) error {
	only := len(names) == 1
	for i := 0; i < len(names); i++ {
		options, err := e.middleware(traefikName(names[i]))
		if err != nil {
			return fmt.Errorf("middleware %s %w", names[i], err)
		}
		for _, option := range sortedKeys(options) {
			switch {
			case option == "chain.middlewares" && len(names) < maxMiddlewares:
				names = slices.Insert(names, i+1, commaList(options[option].value)...)
			case option == "redirectscheme.scheme" && options[option].value == "https" && r.TLS == nil && only && i == 0:
				return errOnlyRedirects
			default:
				if why := r.apply(option, options); why != "" {
					return fmt.Errorf("middleware %s has %s, which %s", names[i], option, why)
				}
			}
		}
	}
	return nil
}

// middleware returns the definition of a middleware, from the labels of any service.
func (e *entry) middleware(name string) (found traefikOptions, _ error) {
	for _, s := range cloneWith(e.project.AllServices(), e.name, e.c) { // e.c includes label_file
		t := readTraefik(s)
		switch options := t.middlewares[name]; {
		case options == nil:
		case t.conflict != nil, found != nil && !maps.EqualFunc(found, options, func(a, b label) bool { return a.value == b.value }):
			return nil, errors.New("has conflicting definitions")
		default:
			found = options
		}
	}
	if found == nil {
		return nil, errors.New("is not defined in this app's labels")
	}
	return found, nil
}

// apply translates one of a middleware's options. It returns why it cannot, or "". The reason never includes the value.
func (r *traefikRoute) apply(option string, all traefikOptions) (why string) {
	l := all[option]
	list := commaList(l.value)
	switch {
	case option == "basicauth.users" && r.BasicAuth == nil:
		r.BasicAuth, r.users = &holdfast.BasicAuth{Realm: cmp.Or(all["basicauth.realm"].value, "traefik")}, strings.Join(list, "\n")
		if why := validate.UsersProblem([]byte(r.users)); why != "" {
			return "cannot be used: " + why
		}
	case option == "basicauth.realm" && all["basicauth.users"].value != "":
	case (option == "ipallowlist.sourcerange" || option == "ipwhitelist.sourcerange") && r.Allow == nil && len(list) > 0:
		r.Allow = list
	case option == "redirectscheme.scheme" && l.value == "https" && r.TLS != nil, option == "redirectscheme.permanent",
		option == "redirectscheme.port" && l.value == "443":
	case option == "stripprefix.prefixes" && !r.Strip && len(list) == 1 && strings.TrimRight(list[0], "/") == r.PathPrefix:
		r.Strip = true
	case option == "compress" && l.isTrue():
		r.Compress = &holdfast.Compress{Encodings: contentCodings, MinBytes: defaultCompressMin, Types: defaultCompressTypes}
	case strings.HasPrefix(option, "headers.customrequestheaders."):
		r.RequestHeaders = withHeader(r.RequestHeaders, option, l.value)
	case strings.HasPrefix(option, "headers.customresponseheaders."):
		r.ResponseHeaders = withHeader(r.ResponseHeaders, option, l.value)
	default:
		return "is not supported here"
	}
	return ""
}

// withHeader adds the edit of a custom header option. An empty value removes the header.
func withHeader(edits *holdfast.HeaderEdits, option, value string) *holdfast.HeaderEdits {
	edits = cmp.Or(edits, &holdfast.HeaderEdits{})
	if name := http.CanonicalHeaderKey(strings.SplitN(option, ".", 3)[2]); value == "" {
		edits.Remove = append(edits.Remove, name)
	} else {
		edits.Set = cloneWith(edits.Set, name, value)
	}
	return edits
}

// commaList splits a label's value at its commas.
func commaList(value string) (list []string) {
	for item := range strings.SplitSeq(value, ",") {
		if item = strings.TrimSpace(item); item != "" {
			list = append(list, item)
		}
	}
	return list
}
