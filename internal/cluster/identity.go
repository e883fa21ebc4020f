package cluster

import (
	"crypto/sha256"
	"crypto/x509"
	"encoding/hex"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Identity is the subject of a certificate. It is encoded as the URI holdfast://CLUSTER/KIND/ID.
type Identity struct {
	Cluster string
	Kind    Kind
	ID      string // a node's ID, a user's name
	// KeyDigest is the hex SHA-256 of the certificate's public key. A principal is bound to one
	// key.
	KeyDigest string
	// Member is set if the certificate contains MemberName. Only the cluster state shows whether
	// the node is still a member.
	Member bool
}

// Kind of an identity.
type Kind string

// Kinds.
const (
	NodeKind Kind = "node"
	UserKind Kind = "user"
)

// Key names the identity in the state.
func (i Identity) Key() string { return string(i.Kind) + "/" + i.ID }

func (i Identity) String() string { return string(i.Kind) + " " + i.ID }

func (i Identity) uri() *url.URL {
	return &url.URL{Scheme: "holdfast", Host: i.Cluster, Path: "/" + i.Key()}
}

// IdentityOf returns the identity in an already verified certificate, or ErrInvalid if it has none.
func IdentityOf(cert *x509.Certificate) (Identity, error) {
	for _, u := range cert.URIs {
		kind, id, ok := strings.Cut(strings.TrimPrefix(u.Path, "/"), "/")
		if u.Scheme != "holdfast" || !ok || !validID(id) || u.Host == "" {
			continue
		}
		if k := Kind(kind); k == NodeKind || k == UserKind {
			sum := sha256.Sum256(cert.RawSubjectPublicKeyInfo)
			return Identity{
				Cluster: u.Host, Kind: k, ID: id, KeyDigest: hex.EncodeToString(sum[:]), Member: slices.Contains(cert.DNSNames, MemberName),
			}, nil
		}
	}
	return Identity{}, holdfast.Errorf(holdfast.ErrInvalid, "certificate of %s identifies neither a node nor a user", cert.Subject)
}

// Admitted checks the holder of a valid certificate against its principal record a, which may be
// nil. It returns ErrNotFound if the principal is unknown, removed, or bound to another key.
func Admitted(a *holdfast.Principal, id Identity) error {
	switch {
	case a == nil:
		return holdfast.Errorf(holdfast.ErrNotFound, "%s was never admitted", id)
	case !a.Removed.IsZero():
		return holdfast.Errorf(holdfast.ErrNotFound, "%s was removed at %s", id, a.Removed.UTC().Format(time.RFC3339))
	case a.KeyDigest != id.KeyDigest:
		return holdfast.Errorf(holdfast.ErrNotFound, "%s has a certificate for another key now", id)
	}
	return nil
}

// ValidName reports whether name is a valid user name.
func ValidName(name string) bool { return validID(name) }

// validID reports whether id is safe in keys, DNS names and paths.
func validID(id string) bool {
	if id == "" || len(id) > 63 || id[0] == '-' || id[0] == '.' {
		return false
	}
	for _, c := range []byte(id) {
		switch {
		case c >= 'a' && c <= 'z', c >= 'A' && c <= 'Z', c >= '0' && c <= '9', c == '-', c == '_', c == '.', c == '@':
		default:
			return false
		}
	}
	return true
}

// nodeName returns the DNS name in a node's certificate, which dialers verify.
func nodeName(id string) string { return id + ".node.holdfast" }

// AnyNodeName is a DNS name in every node's certificate, for clients that verify one name for all nodes, such as Prometheus.
const AnyNodeName = "node.holdfast"

// MemberName is a DNS name found only in member certificates.
const MemberName = "member.holdfast"
