package filter

import (
	"context"
	"fmt"
	"net/http"
	"net/netip"
	"slices"
	"strings"

	"github.com/holdfast/holdfast/internal/gateway/message"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// prefixes parses addresses and prefixes.
func prefixes(list []string) ([]netip.Prefix, error) {
	var out []netip.Prefix
	for _, text := range list {
		if !strings.Contains(text, "/") {
			addr, err := netip.ParseAddr(text)
			if err != nil {
				return nil, fmt.Errorf("parse address: %w", err)
			}
			out = append(out, netip.PrefixFrom(addr.Unmap(), addr.Unmap().BitLen()))
			continue
		}
		p, err := netip.ParsePrefix(text)
		if err != nil {
			return nil, fmt.Errorf("parse prefix: %w", err)
		}
		out = append(out, p.Masked())
	}
	return out, nil
}

func contains(list []netip.Prefix, addr netip.Addr) bool {
	return slices.ContainsFunc(list, func(p netip.Prefix) bool { return p.Contains(addr) })
}

// byAddress refuses clients by address.
type byAddress struct{ allow, deny []netip.Prefix }

func addresses(r *holdfast.Route, _ Options) (step, error) {
	if len(r.Allow)+len(r.Deny) == 0 {
		return nil, nil
	}
	allow, err := prefixes(r.Allow)
	if err != nil {
		return nil, err
	}
	deny, err := prefixes(r.Deny)
	if err != nil {
		return nil, err
	}
	return byAddress{allow, deny}, nil
}

func (b byAddress) admit(_ context.Context, r *message.Request) *Response {
	if contains(b.deny, r.Client) || len(b.allow) > 0 && !contains(b.allow, r.Client) {
		return Plain(http.StatusForbidden, "access from this address is not allowed")
	}
	return nil
}

// maxBodyStep rejects requests whose Content-Length exceeds a limit.
type maxBodyStep int64

func bodyLimit(r *holdfast.Route, _ Options) (step, error) {
	if r.MaxBodyBytes <= 0 {
		return nil, nil
	}
	return maxBodyStep(r.MaxBodyBytes), nil
}

func (s maxBodyStep) admit(_ context.Context, r *message.Request) *Response {
	if r.Length > int64(s) {
		return TooLarge(int64(s))
	}
	return nil
}

// TooLarge returns the response for a request whose body exceeds limit. In Serve, reading a body
// past the limit fails with an *http.MaxBytesError.
func TooLarge(limit int64) *Response {
	a := Plain(http.StatusRequestEntityTooLarge, fmt.Sprintf("the body is too large: at most %d bytes", limit))
	a.Close = true
	return a
}
