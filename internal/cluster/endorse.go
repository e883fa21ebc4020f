package cluster

import (
	"context"
	"crypto/ecdsa"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"

	"github.com/holdfast/holdfast/internal/sys/durable"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

const (
	endorsementsFile = "endorsements.json"
	endorsePath      = "/cluster/endorsements"
	// maxEndorsements is how many promotions in a row a member may have missed.
	maxEndorsements = 16
)

// Endorsement is a member's signed statement that another node became a member. It is signed with the member's own key. A member's
// certificate proves less: former members keep theirs, and may have kept the authority's key.
type Endorsement struct {
	Node      string `json:"node"`
	KeyDigest string `json:"keyDigest"` // of Node's key
	Revision  int64  `json:"revision"`  // of the signer's roster
	Signer    []byte `json:"signer"`    // public key, PKIX
	Signature []byte `json:"signature"`
}

// Endorsements are a chain, oldest first: each is signed by the node of the one before, and the last is for its holder.
type Endorsements []Endorsement

func (e Endorsement) digest() []byte {
	sum := sha256.Sum256(fmt.Appendf(nil, "holdfast member endorsement %q %q %d", e.Node, e.KeyDigest, e.Revision))
	return sum[:]
}

// Endorse returns the chain for a new member: own, which is this member's chain, and one endorsement more.
func (c *Credentials) Endorse(own Endorsements, member Identity, revision int64) (Endorsements, error) {
	e := Endorsement{Node: member.ID, KeyDigest: member.KeyDigest, Revision: revision, Signer: c.certificate().Leaf.RawSubjectPublicKeyInfo}
	var err error
	if e.Signature, err = ecdsa.SignASN1(rand.Reader, c.key, e.digest()); err != nil {
		return nil, fmt.Errorf("endorse %s: %w", member, err)
	}
	chain := append(append(Endorsements{}, own...), e)
	return chain[max(0, len(chain)-maxEndorsements):], nil
}

// Verify returns the last endorsement of chain if a member of r signed it, directly or through the
// chain. Otherwise it returns ErrForbidden. Only endorsements newer than r count, so none can
// override a demotion or removal that r records.
func (r Roster) Verify(chain Endorsements) (Endorsement, error) {
	trusted := map[string]bool{}
	for _, entry := range r {
		if entry.Member {
			trusted[entry.KeyDigest] = true
		}
	}
	chain = chain[max(0, len(chain)-maxEndorsements):]
	for i, e := range chain {
		signer := sha256.Sum256(e.Signer)
		if e.Revision <= r.Revision() || !trusted[hex.EncodeToString(signer[:])] {
			continue
		}
		parsed, _ := x509.ParsePKIXPublicKey(e.Signer)
		if key, ok := parsed.(*ecdsa.PublicKey); !ok || !ecdsa.VerifyASN1(key, e.digest(), e.Signature) {
			break
		}
		if i == len(chain)-1 {
			return e, nil
		}
		trusted[e.KeyDigest] = true
	}
	return Endorsement{}, holdfast.Errorf(holdfast.ErrForbidden, "the endorsement is outdated, or not signed by a known member")
}

// Save writes the chain to a credentials directory, atomically.
func (chain Endorsements) Save(dir string) error {
	text, err := json.Marshal(chain)
	if err == nil {
		err = durable.Write(filepath.Join(dir, endorsementsFile), text)
	}
	if err != nil {
		return fmt.Errorf("save endorsements: %w", err)
	}
	return nil
}

// ReadEndorsements loads a chain written by Save. The node that bootstrapped the cluster has none.
func ReadEndorsements(dir string) (chain Endorsements, err error) {
	path := filepath.Join(dir, endorsementsFile)
	text, err := os.ReadFile(path)
	if err == nil {
		err = json.Unmarshal(text, &chain)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("read %s: %w", path, err)
	}
	return chain, nil
}

// WithEndorsements adds to a JoinHandler the route that Present calls. accept reports whether its roster already has the member.
func WithEndorsements(join http.Handler, accept func(context.Context, Endorsements) (known bool, err error)) http.Handler {
	mux := http.NewServeMux()
	mux.Handle("/", join)
	mux.HandleFunc("POST "+endorsePath, jsonHandler(accept))
	return mux
}

// Present sends chain to a node and reports whether that node's roster already has the member. It
// uses no client certificate, because the node may refuse it until it has seen chain.
func (d *Dialer) Present(ctx context.Context, node string, chain Endorsements) (known bool, err error) {
	addr, err := d.Address(node)
	if err != nil {
		return false, err
	}
	config := d.Credentials.client(nodeName(node), webProtocol)
	config.GetClientCertificate = nil
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	err = call(ctx, anonymousClient(addr, config), http.MethodPost, endorsePath, chain, &known)
	return known, err
}
