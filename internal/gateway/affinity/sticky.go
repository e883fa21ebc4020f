package affinity

import (
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"

	"github.com/holdfast/holdfast/internal/gateway/upstream"
)

const markSize = 9

// markOf is what a client's cookie says of the replica that its session stuck to.
func markOf(replica string) string {
	sum := sha256.Sum256([]byte(replica))
	return base64.RawURLEncoding.EncodeToString(sum[:markSize])
}

// marked returns whichever of a backend's replicas has that mark, or "".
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

// heaviest returns the replica that a session's name weighs most with (rendezvous hashing: Thaler and Ravishankar, 1998), so
// that few sessions move when replicas come and go. It passes over avoid.
func heaviest(b *upstream.Backend, session string, avoid *upstream.Endpoint) string {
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

// stuck returns the endpoint that r's session stuck to, nil when it has none or that one cannot be had. Sessions that the
// gateway gave a cookie name their replica in it; others go to the one that their name weighs most with.
func (a *Affinity) stuck(r Request) *upstream.Endpoint {
	for _, b := range r.Backends {
		var id string
		if a.spec.By.MadeHere {
			id = marked(b, r.Session)
		} else {
			id = heaviest(b, r.Session, r.Avoid)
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
