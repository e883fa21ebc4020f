package static

import (
	"fmt"
	"path"
	"strings"
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// rules are Cache-Control rules. The first match wins.
type rules []rule

type rule struct{ glob, value string }

// newRules compiles list. It returns ErrInvalid for an invalid pattern.
func newRules(list []holdfast.SiteCache) (rules, error) {
	var out rules
	for _, c := range list {
		if err := CheckGlob(c.Glob); err != nil {
			return nil, err
		}
		out = append(out, rule{c.Glob, cacheControl(c)})
	}
	return out, nil
}

const year = 365 * 24 * time.Hour

func cacheControl(c holdfast.SiteCache) string {
	age := c.MaxAge.Std()
	switch {
	case c.Immutable && age == 0:
		age = year
	case age == 0:
		return "no-cache"
	}
	value := fmt.Sprintf("public, max-age=%d", int64(age.Seconds()))
	if c.Immutable {
		value += ", immutable"
	}
	return value
}

// of returns the value of Cache-Control for a file, or "".
func (r rules) of(name string) string {
	for _, rule := range r {
		if Match(rule.glob, name) {
			return rule.value
		}
	}
	return ""
}

// CheckGlob returns ErrInvalid for a pattern that Match cannot use.
func CheckGlob(glob string) error {
	for segment := range strings.SplitSeq(glob, "/") {
		if _, err := path.Match(segment, ""); err != nil || glob == "" {
			return holdfast.Errorf(holdfast.ErrInvalid, "pattern %q: want a path with *, ? and [a-z], and ** for any directories", glob)
		}
	}
	return nil
}

// Match reports whether glob matches name, a path from the site's root. A glob without a slash matches the last segment;
// "**" matches any number of whole segments.
func Match(glob, name string) bool {
	if !strings.Contains(glob, "/") {
		ok, err := path.Match(glob, path.Base(name))
		return err == nil && ok
	}
	return matchSegments(strings.Split(strings.TrimPrefix(glob, "/"), "/"), strings.Split(name, "/"))
}

func matchSegments(glob, name []string) bool {
	for len(glob) > 0 {
		if glob[0] == "**" {
			for i := range len(name) + 1 {
				if matchSegments(glob[1:], name[i:]) {
					return true
				}
			}
			return false
		}
		if len(name) == 0 {
			return false
		}
		if ok, err := path.Match(glob[0], name[0]); err != nil || !ok {
			return false
		}
		glob, name = glob[1:], name[1:]
	}
	return len(name) == 0
}
