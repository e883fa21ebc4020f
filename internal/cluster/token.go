package cluster

import (
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"strings"
	"time"

	"github.com/holdfast/holdfast"
)

// Token is what a person carries from a cluster to whoever joins it: a secret, and the fingerprint by which the joiner
// knows that it talks to that cluster. The state holds its hash only.
type Token struct {
	ID          string
	Secret      string
	Fingerprint string // of the authority
}

// tokenPrefix tells a token from other secrets, for people and for scanners of leaked secrets.
const tokenPrefix = "hfjoin"

// NewToken makes a token for the cluster of an authority.
func NewToken(fingerprint string) Token {
	return Token{ID: strings.ToLower(rand.Text()[:8]), Secret: strings.ToLower(rand.Text()), Fingerprint: fingerprint}
}

// String is the one line that a person copies.
func (t Token) String() string {
	return strings.Join([]string{tokenPrefix, t.ID, t.Secret, t.Fingerprint}, "-")
}

// ParseToken reads what String wrote; ErrInvalid says what is wrong with it and never repeats the secret.
func ParseToken(text string) (Token, error) {
	parts := strings.Split(strings.TrimSpace(text), "-")
	if len(parts) != 4 || parts[0] != tokenPrefix {
		return Token{}, holdfast.Errorf(holdfast.ErrInvalid, "not a join token: want the whole line that `holdfast cluster token` printed, which begins with %s-", tokenPrefix)
	}
	t := Token{ID: parts[1], Secret: parts[2], Fingerprint: parts[3]}
	if !validID(t.ID) || len(t.Secret) != 26 || len(t.Fingerprint) != 2*sha256.Size {
		return Token{}, holdfast.Errorf(holdfast.ErrInvalid, "the join token is cut or changed: copy the whole line that `holdfast cluster token` printed")
	}
	return t, nil
}

// Hash is what the state holds of the secret.
func (t Token) Hash() []byte {
	sum := sha256.Sum256([]byte(t.Secret))
	return sum[:]
}

// Check says whether a presented token is good at now by its record: ErrNotFound, ErrConflict (used) or ErrUnavailable
// (expired) with what to do. record is nil when the state has none.
func (t Token) Check(record *holdfast.Token, now time.Time) error {
	const advice = "make another with `holdfast cluster token`"
	switch {
	case record == nil || subtle.ConstantTimeCompare(record.Hash, t.Hash()) != 1:
		return holdfast.Errorf(holdfast.ErrNotFound, "the cluster does not know join token %s: it was revoked, or is of another cluster; %s", t.ID, advice)
	case !record.Used.IsZero():
		return holdfast.Errorf(holdfast.ErrConflict, "join token %s was used by %s at %s; if that was not you, it was stolen: `holdfast node rm` what does not belong here; %s",
			t.ID, record.UsedBy, record.Used.UTC().Format(time.RFC3339), advice)
	case now.After(record.Expires):
		return holdfast.Errorf(holdfast.ErrUnavailable, "join token %s expired at %s, it is %s now; %s",
			t.ID, record.Expires.UTC().Format(time.RFC3339), now.UTC().Format(time.RFC3339), advice)
	}
	return nil
}
