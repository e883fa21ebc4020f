package recovery

import (
	"context"
	"crypto/tls"
	"net/netip"

	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Locate connects to each address (IP or IP:PORT) and identifies the node there by its certificate.
// It returns the other nodes' addresses by node ID. self is this node's address and supplies the
// default port. An address without a cluster node is an error.
func Locate(ctx context.Context, creds *cluster.Credentials, self netip.AddrPort, addresses []string) (map[string]string, error) {
	found := map[string]string{}
	for _, text := range addresses {
		addr, err := netip.ParseAddrPort(text)
		if ip, notIP := netip.ParseAddr(text); notIP == nil {
			addr, err = netip.AddrPortFrom(ip, self.Port()), nil
		}
		if err != nil {
			return nil, holdfast.Errorf(holdfast.ErrInvalid, "address %q: want IP or IP:PORT", text)
		}
		conn, err := cluster.DialAddress(ctx, creds, addr.String())
		if err != nil {
			return nil, err
		}
		id, err := cluster.IdentityOf(conn.(*tls.Conn).ConnectionState().PeerCertificates[0])
		conn.Close()
		if err != nil {
			return nil, err
		}
		if id.ID != creds.Identity().ID {
			found[id.ID] = addr.String()
		}
	}
	if len(found) == 0 {
		return nil, holdfast.Errorf(holdfast.ErrInvalid, "only this node responds at those addresses: give the addresses of the other members")
	}
	return found, nil
}
