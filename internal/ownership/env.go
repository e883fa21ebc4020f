package ownership

import (
	"cmp"
	"net/netip"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Env returns the variables, as NAME=value, with which r reaches its sessions at host: the session store's URL and, for owned
// sessions, the ownership API's URL and token. It returns ErrNotFound if they need space, and that is nil.
func Env(r *holdfast.Replica, spec *holdfast.Spec, space *holdfast.Keyspace, host netip.Addr) (env []string, _ error) {
	s := spec.Sessions
	if s == nil || len(s.Env) == 0 && s.Mode != holdfast.OwnedSessions {
		return nil, nil
	}
	if space == nil && s.NeedSecret() {
		service := cmp.Or(s.Keyspace, cmp.Or(spec.OneOff, &holdfast.OneOff{Of: r.Service}).Of)
		return nil, holdfast.Errorf(holdfast.ErrNotFound, "service %s has no keyspace for its sessions yet: deploy it first, with holdfast up", service)
	}
	url := s.Store
	if url == "" {
		url = space.URL(netip.AddrPortFrom(host, holdfast.SessionPort).String())
	}
	for _, name := range s.Env {
		env = append(env, name+"="+url)
	}
	if s.Mode == holdfast.OwnedSessions {
		env = append(env, "HOLDFAST_SESSIONS_URL=http://"+netip.AddrPortFrom(host, holdfast.OwnedPort).String(), "HOLDFAST_SESSIONS_TOKEN="+Token(space.Password, r.ID))
	}
	return env, nil
}
