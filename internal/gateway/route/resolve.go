package route

import (
	"errors"
	"net/url"
	"slices"
	"strings"

	"github.com/holdfast/holdfast/internal/gateway/filter"
	"github.com/holdfast/holdfast/internal/gateway/message"
)

// Reasons to refuse a path. Their texts are sent to the client.
var (
	errEscape    = errors.New("invalid path: it has a malformed percent-encoding or a NUL")
	errDots      = errors.New(`ambiguous path: a server may find a "." or ".." segment in it`)
	errAmbiguous = errors.New("ambiguous path: a server may read it as a path of another route")
	errComplex   = errors.New("ambiguous path: it is too long to check all of its interpretations")
)

// Resolve returns the route that serves req, or nil, and prepares req for it: Path becomes the normal form that was
// matched, and headers that clients may not send to the service are removed. An error means that a server could read the
// path differently than the gateway did; the request must be answered with 400.
//
// Match may be used instead only if the path is Plain and the route that it returns is not Whole.
func (t *Table) Resolve(req *message.Request) (*Route, error) {
	if decoded, err := url.PathUnescape(req.Path); err != nil || strings.Contains(decoded, "\x00") {
		return nil, errEscape
	}
	req.Path = Path(req.Path)
	r := t.Select(req.Host, req.Path, req)
	if r == nil {
		return nil, nil
	}
	if err := t.checkReadings(r, req); err != nil {
		return nil, err
	}
	if err := t.checkForwarded(r, req); err != nil {
		return nil, err
	}
	r.DropReserved(req.Header)
	return r, nil
}

// DropReserved removes the headers that clients may not send to r's service.
func (r *Route) DropReserved(h message.Header) { filter.DropFields(h, r.reserved) }

// checkReadings returns an error unless every interpretation of req's path matches r.
func (t *Table) checkReadings(r *Route, req *message.Request) error {
	if Plain(req.Path) {
		return r.checkGuards(req.Path, req)
	}
	own := strings.TrimSuffix(r.Path, "/") // the route's own prefix is taken literally
	all, err := readings(req.Path[len(own):])
	if err != nil {
		return err
	}
	for _, rest := range all {
		if t.Select(req.Host, own+rest, req) != r {
			return errAmbiguous
		}
		if err := r.checkGuards(own+rest, req); err != nil {
			return err
		}
	}
	return nil
}

// serverSteps are transformations that servers apply to a normalized path before routing it. Each
// server applies some subset.
var serverSteps = []func(string) string{
	dropParameters, // servlet containers, before decoding
	func(p string) string { return recode(p, func(c byte) bool { return c != '/' && inPath[c] }) },
	func(p string) string { return strings.ReplaceAll(p, "%2F", "/") }, // nginx, WSGI, static sites
	func(p string) string { return strings.ReplaceAll(p, "%5C", "/") }, // IIS, WHATWG URL parsers
	dropParameters, // a servlet container behind a proxy that decodes
	mergeSlashes,   // nginx, Apache
}

// maxReadingBytes limits the work spent on one request.
const maxReadingBytes = 128 << 10

// readings returns path and the result of applying each subset of serverSteps to it. A dot segment
// in any result is an error even if the route stays the same, because it could escape a prefix
// added by a rewrite.
func readings(path string) ([]string, error) {
	all := []string{path}
	for _, step := range serverSteps {
		for _, p := range all { // those from before this step
			if next := step(p); !slices.Contains(all, next) {
				all = append(all, next)
			}
		}
		if len(all)*len(path) > maxReadingBytes {
			return nil, errComplex
		}
	}
	if slices.ContainsFunc(all, hasDots) {
		return nil, errDots
	}
	return all, nil
}

// dropParameters cuts each segment at its first ";".
func dropParameters(path string) string {
	if !strings.Contains(path, ";") {
		return path
	}
	segments := strings.Split(path, "/")
	for i, s := range segments {
		segments[i], _, _ = strings.Cut(s, ";")
	}
	return strings.Join(segments, "/")
}

func mergeSlashes(path string) string {
	for strings.Contains(path, "//") {
		path = strings.ReplaceAll(path, "//", "/")
	}
	return path
}
