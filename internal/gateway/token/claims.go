package token

import (
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"strconv"
	"strings"

	"github.com/go-jose/go-jose/v4/jwt"
)

// registered returns the claims that RFC 7519 §4.1 defines.
func registered(payload map[string]any) (*jwt.Claims, error) {
	known := map[string]any{}
	for _, name := range []string{"iss", "aud", "exp", "nbf", "iat"} {
		if v, ok := payload[name]; ok {
			known[name] = v
		}
	}
	data, err := json.Marshal(known)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrInvalid, err)
	}
	var claims jwt.Claims
	if err := json.Unmarshal(data, &claims); err != nil {
		return nil, fmt.Errorf("%w: its claims are malformed", ErrInvalid)
	}
	return &claims, nil
}

// text returns the named claim as a header value: a string, number or boolean, or a comma-separated
// list of those. Any other claim is an error, so that a service cannot mistake it for an absent
// claim.
func text(payload map[string]any, name string) (string, bool, error) {
	v, ok := find(payload, name)
	if !ok || v == nil {
		return "", false, nil
	}
	list, isList := v.([]any)
	if !isList {
		list = []any{v}
	}
	var parts []string
	for _, v := range list {
		part, err := scalar(v)
		if err != nil {
			return "", false, fmt.Errorf("claim %s %w", name, err)
		}
		if isList && strings.Contains(part, ",") {
			return "", false, fmt.Errorf("claim %s has a comma in a list", name)
		}
		parts = append(parts, part)
	}
	return strings.Join(parts, ","), true, nil
}

// find returns the named claim. A dotted name may refer to a nested claim.
func find(claims map[string]any, name string) (any, bool) {
	if v, ok := claims[name]; ok {
		return v, true
	}
	for i := range len(name) {
		if name[i] != '.' {
			continue
		}
		if inner, ok := claims[name[:i]].(map[string]any); ok {
			if v, ok := find(inner, name[i+1:]); ok {
				return v, true
			}
		}
	}
	return nil, false
}

func scalar(v any) (string, error) {
	switch v := v.(type) {
	case string:
		if strings.ContainsFunc(v, func(c rune) bool { return c < ' ' || c == 0x7f }) {
			return "", errors.New("has a control character")
		}
		return strings.TrimSpace(v), nil
	case bool:
		return strconv.FormatBool(v), nil
	case float64:
		if v == math.Trunc(v) && math.Abs(v) < 1<<53 {
			return strconv.FormatInt(int64(v), 10), nil
		}
		return strconv.FormatFloat(v, 'g', -1, 64), nil
	}
	return "", errors.New("is an object: select one of its fields")
}
