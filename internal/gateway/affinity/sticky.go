package affinity

import (
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"

	"github.com/holdfast/holdfast/internal/gateway/upstream"
)

const markSize = 9

// markOf returns the cookie value that identifies replica in a sticky session.
func markOf(replica string) string {
	sum := sha256.Sum256([]byte(replica))
	return base64.RawURLEncoding.EncodeToString(sum[:markSize])
}

// marked returns the replica of b that has the given mark, or "".
func marked(b *upstream.Backend, mark string) string {
	var want [markSize]byte
	if n, err := base64.RawURLEncoding.Decode(want[:], []byte(mark)); n != markSize || err != nil {
		return ""
	}
	for id := range b.Usable {
		if sum := sha256.Sum256([]byte(id)); [markSize]byte(sum[:]) == want {
			return id
		}
	}
	return ""
}

// rendezvous returns the replica with the highest hash weight for session, skipping avoid. With
// rendezvous hashing (Thaler and Ravishankar, 1998), few sessions move when replicas are added or
// removed.
func rendezvous(b *upstream.Backend, session string, avoid *upstream.Endpoint) string {
	best, most := "", uint64(0)
	text := append([]byte(session), '\n')
	for id := range b.Usable {
		if avoid != nil && avoid.Replica.ID == id {
			continue
		}
		sum := sha256.Sum256(append(text, id...))
		if w := binary.BigEndian.Uint64(sum[:]); best == "" || w > most {
			best, most = id, w
		}
	}
	return best
}

// sticky returns the endpoint of r's sticky session, or nil if there is none or it is unusable. A
// cookie set by the gateway identifies the replica. Other session names use rendezvous hashing.
func (a *Affinity) sticky(r Request) *upstream.Endpoint {
	for _, b := range r.Backends {
		var id string
		if a.spec.By.Generate {
			id = marked(b, r.Session)
		} else {
			id = rendezvous(b, r.Session, r.Avoid)
		}
		if r.Avoid != nil && r.Avoid.Replica.ID == id {
			continue
		}
		if ep, _ := b.PickReplica(id, b.Now()); ep != nil {
			return ep
		}
	}
	return nil
}
