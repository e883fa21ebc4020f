package cluster

import (
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"strings"
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Token is a join token: a secret, and the CA fingerprint with which the joining client
// authenticates the cluster. The cluster state stores only the hash of the secret.
type Token struct {
	ID          string
	Secret      string
	Fingerprint string // of the authority
}

// tokenPrefix makes tokens recognizable to people and secret scanners.
const tokenPrefix = "hfjoin"

// NewToken makes a token for the cluster of an authority.
func NewToken(fingerprint string) Token {
	return Token{ID: strings.ToLower(rand.Text()[:8]), Secret: strings.ToLower(rand.Text()), Fingerprint: fingerprint}
}

// String returns the token as one line for the user to copy.
func (t Token) String() string {
	return strings.Join([]string{tokenPrefix, t.ID, t.Secret, t.Fingerprint}, "-")
}

// ParseToken parses the output of String. Its errors are ErrInvalid and never include the secret.
func ParseToken(text string) (Token, error) {
	parts := strings.Split(strings.TrimSpace(text), "-")
	if len(parts) != 4 || parts[0] != tokenPrefix {
		return Token{}, holdfast.Errorf(holdfast.ErrInvalid, "not a join token: want the whole line that `holdfast cluster token` printed, which begins with %s-", tokenPrefix)
	}
	t := Token{ID: parts[1], Secret: parts[2], Fingerprint: parts[3]}
	if !validID(t.ID) || len(t.Secret) != 26 || len(t.Fingerprint) != 2*sha256.Size {
		return Token{}, holdfast.Errorf(holdfast.ErrInvalid, "the join token is truncated or altered: copy the whole line that `holdfast cluster token` printed")
	}
	return t, nil
}

// Hash returns the hash of the secret, as stored in the cluster state.
func (t Token) Hash() []byte {
	sum := sha256.Sum256([]byte(t.Secret))
	return sum[:]
}

// Check validates the token against its stored record, which is nil if there is none. It returns
// ErrNotFound (unknown), ErrConflict (used) or ErrUnavailable (expired), each with advice for the
// user.
func (t Token) Check(record *holdfast.Token, now time.Time) error {
	const advice = "create another with `holdfast cluster token`"
	switch {
	case record == nil || subtle.ConstantTimeCompare(record.Hash, t.Hash()) != 1:
		return holdfast.Errorf(holdfast.ErrNotFound, "the cluster does not know join token %s: it was revoked, or belongs to another cluster; %s", t.ID, advice)
	case !record.Used.IsZero():
		return holdfast.Errorf(holdfast.ErrConflict, "join token %s was used by %s at %s; if that was not you, it was stolen: remove unknown nodes with `holdfast node rm`; %s",
			t.ID, record.UsedBy, record.Used.UTC().Format(time.RFC3339), advice)
	case now.After(record.Expires):
		return holdfast.Errorf(holdfast.ErrUnavailable, "join token %s expired at %s, it is %s now; %s",
			t.ID, record.Expires.UTC().Format(time.RFC3339), now.UTC().Format(time.RFC3339), advice)
	}
	return nil
}
