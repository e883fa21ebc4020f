package membership

import (
	"time"

	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/server"
)

// Authority returns the signer of user certificates, or nil if the node has no listener. Signing
// needs the CA's key.
func (ms *Membership) Authority() server.Authority {
	if ms.listener == nil {
		return nil
	}
	return userAuthority{ms}
}

type userAuthority struct{ *Membership }

// Sign implements server.Authority.
func (a userAuthority) Sign(request []byte, user string, life time.Duration) ([]byte, error) {
	authority, err := cluster.ReadAuthority(a.dir)
	if err != nil {
		return nil, err
	}
	id := cluster.Identity{Cluster: a.creds.Identity().Cluster, Kind: cluster.UserKind, ID: user}
	return authority.Sign(request, cluster.Grant{Identity: id, Now: time.Now(), Life: life})
}

// Root implements server.Authority.
func (a userAuthority) Root() []byte { return a.creds.Root() }

// Members implements server.Authority.
func (a userAuthority) Members() map[string]string {
	members := map[string]string{a.id: a.addr.String()}
	for _, id := range a.OtherMembers() {
		if addr, err := a.address(id); err == nil {
			members[id] = addr
		}
	}
	return members
}
