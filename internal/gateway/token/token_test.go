package token

import (
	"context"
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/go-jose/go-jose/v4"

	"github.com/holdfast/holdfast/internal/gateway/cache"
)

const issuer = "https://id.test"

var now = time.Unix(1_800_000_000, 0)

// signers are generated once because RSA key generation is slow.
var signers = sync.OnceValue(func() (s struct {
	rsa, weak *rsa.PrivateKey
	ec        *ecdsa.PrivateKey
	ed        ed25519.PrivateKey
},
) {
	s.rsa, _ = rsa.GenerateKey(rand.Reader, 2048)
	s.weak, _ = rsa.GenerateKey(rand.Reader, 1024)
	s.ec, _ = ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	_, s.ed, _ = ed25519.GenerateKey(rand.Reader)
	return s
})

var shared = []byte("0123456789abcdef0123456789abcdef")

// sign returns a token with valid default claims, overridden by claims.
func sign(t testing.TB, alg jose.SignatureAlgorithm, key any, kid string, claims map[string]any) string {
	t.Helper()
	all := map[string]any{"iss": issuer, "aud": "shop", "sub": "ann", "exp": now.Add(time.Hour).Unix()}
	maps.Copy(all, claims)
	maps.DeleteFunc(all, func(_ string, v any) bool { return v == nil })
	payload, err := json.Marshal(all)
	if err != nil {
		t.Fatal(err)
	}
	opt := &jose.SignerOptions{}
	if kid != "" {
		opt.WithHeader("kid", kid)
	}
	s, err := jose.NewSigner(jose.SigningKey{Algorithm: alg, Key: key}, opt)
	if err != nil {
		t.Fatal(err)
	}
	signed, err := s.Sign(payload)
	if err != nil {
		t.Fatal(err)
	}
	text, err := signed.CompactSerialize()
	if err != nil {
		t.Fatal(err)
	}
	return text
}

// raw returns a token with a custom header.
func raw(head, payload string, signature []byte) string {
	e := base64.RawURLEncoding
	return e.EncodeToString([]byte(head)) + "." + e.EncodeToString([]byte(payload)) + "." + e.EncodeToString(signature)
}

// set returns a key set of public keys by name.
func set(t testing.TB, keys map[string]crypto.PublicKey) []byte {
	t.Helper()
	var out jose.JSONWebKeySet
	for id, key := range keys {
		out.Keys = append(out.Keys, jose.JSONWebKey{Key: key, KeyID: id, Use: "sig"})
	}
	data, err := json.Marshal(out)
	if err != nil {
		t.Fatal(err)
	}
	return data
}

func verifier(t testing.TB, change func(*Config)) *Verifier {
	t.Helper()
	s := signers()
	keys, err := ParseSet(set(t, map[string]crypto.PublicKey{
		"r": s.rsa.Public(), "e": s.ec.Public(), "d": s.ed.Public(), "weak": s.weak.Public(),
	}))
	if err != nil {
		t.Fatal(err)
	}
	cfg := Config{
		Issuer: issuer, Audience: []string{"shop", "bank"}, Algorithms: []string{"RS256", "PS256", "ES256", "EdDSA"}, Keys: keys,
		Claims: []Claim{{"sub", "X-User"}, {"realm.roles", "X-Roles"}, {"n", "X-N"}}, Now: func() time.Time { return now },
	}
	if change != nil {
		change(&cfg)
	}
	v, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	return v
}

func withSecret(t testing.TB) func(*Config) {
	return func(c *Config) {
		keys, err := Secret(append([]byte(" "), append(shared, '\n')...))
		if err != nil {
			t.Fatal(err)
		}
		c.Keys, c.Algorithms = keys, []string{"HS256"}
	}
}

func TestVerify(t *testing.T) {
	s := signers()
	der, err := x509.MarshalPKIXPublicKey(s.rsa.Public())
	if err != nil {
		t.Fatal(err)
	}
	publicPEM := pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: der})
	with := func(name string, v any) map[string]any { return map[string]any{name: v} }
	payload := fmt.Sprintf(`{"iss":%q,"aud":"shop","sub":"eve","exp":%d}`, issuer, now.Add(time.Hour).Unix())
	for _, c := range []struct {
		name, token string
		want        string // fields, or what is in the error
		secret      bool
	}{
		{"RS256", sign(t, jose.RS256, s.rsa, "r", nil), "X-User=ann", false},
		{"PS256", sign(t, jose.PS256, s.rsa, "r", nil), "X-User=ann", false},
		{"ES256", sign(t, jose.ES256, s.ec, "e", nil), "X-User=ann", false},
		{"EdDSA", sign(t, jose.EdDSA, s.ed, "d", nil), "X-User=ann", false},
		{"HS256", sign(t, jose.HS256, shared, "", nil), "X-User=ann", true},
		{"no key named", sign(t, jose.ES256, s.ec, "", nil), "X-User=ann", false},
		{"claims", sign(t, jose.ES256, s.ec, "e", map[string]any{"realm": with("roles", []string{"a", "b"}), "n": 12}), "X-User=ann X-Roles=a,b X-N=12", false},
		{"claims of other kinds", sign(t, jose.ES256, s.ec, "e", map[string]any{"sub": true, "realm.roles": "x", "n": 1.5}), "X-User=true X-Roles=x X-N=1.5", false},
		{"one of several audiences", sign(t, jose.ES256, s.ec, "e", with("aud", []string{"x", "bank"})), "X-User=ann", false},
		{"no subject", sign(t, jose.ES256, s.ec, "e", with("sub", nil)), "", false},

		{"algorithm none", raw(`{"alg":"none"}`, payload, nil), "not signed", false},
		{"algorithm None", raw(`{"alg":"None"}`, payload, []byte("x")), "not signed", false},
		{"no algorithm", raw(`{}`, payload, []byte("x")), "not signed", false},
		{"HS256 with the RSA key's DER", sign(t, jose.HS256, der, "r", nil), "not signed", false},
		{"HS256 with the RSA key's PEM", sign(t, jose.HS256, publicPEM, "r", nil), "not signed", false},
		{"RS256 where a secret is asked for", sign(t, jose.RS256, s.rsa, "", nil), "not signed", true},
		{"HS512, which is not accepted", sign(t, jose.HS512, append(shared, shared...), "", nil), "not signed", true},
		{"RS512, which is not accepted", sign(t, jose.RS512, s.rsa, "r", nil), "not signed", false},
		{"another key's name", sign(t, jose.ES256, s.ec, "r", nil), "none of the issuer's keys matches", false},
		{"an unknown key's name", sign(t, jose.ES256, s.ec, "x", nil), "no key with that key ID", false},
		{"a weak RSA key", sign(t, jose.RS256, s.weak, "weak", nil), "no key with that key ID", false},
		{"another secret", sign(t, jose.HS256, append([]byte("x"), shared...), "", nil), "signature is wrong", true},
		{"a key of its own", raw(`{"alg":"ES256","kid":"e","jwk":{"kty":"EC"}}`, payload, make([]byte, 64)), "not valid", false},
		{"something critical", raw(`{"alg":"ES256","kid":"e","crit":["exp"],"exp":1}`, payload, make([]byte, 64)), "not valid", false},
		{"a signature of zeros", raw(`{"alg":"ES256","kid":"e"}`, payload, make([]byte, 64)), "signature is wrong", false},
		{"payload changed", tamper(sign(t, jose.ES256, s.ec, "e", nil), payload), "signature is wrong", false},

		{"another issuer", sign(t, jose.ES256, s.ec, "e", with("iss", "https://evil.test")), "wrong issuer", false},
		{"no issuer", sign(t, jose.ES256, s.ec, "e", with("iss", nil)), "wrong issuer", false},
		{"another audience", sign(t, jose.ES256, s.ec, "e", with("aud", "club")), "wrong audience", false},
		{"no audience", sign(t, jose.ES256, s.ec, "e", with("aud", nil)), "wrong audience", false},
		{"expired", sign(t, jose.ES256, s.ec, "e", with("exp", now.Unix()-1)), "expired", false},
		{"never expires", sign(t, jose.ES256, s.ec, "e", with("exp", nil)), "no expiration time", false},
		{"expires when it likes", sign(t, jose.ES256, s.ec, "e", with("exp", "soon")), "malformed", false},
		{"not yet", sign(t, jose.ES256, s.ec, "e", with("nbf", now.Unix()+60)), "not valid yet", false},
		{"issued tomorrow", sign(t, jose.ES256, s.ec, "e", with("iat", now.Unix()+86400)), "not valid yet", false},
		{"a header in a claim", sign(t, jose.ES256, s.ec, "e", with("sub", "ann\r\nX-Admin: 1")), "control character", false},
		{"a list in a list's item", sign(t, jose.ES256, s.ec, "e", with("realm", with("roles", []string{"a,admin"}))), "comma", false},
		{"an object as a claim", sign(t, jose.ES256, s.ec, "e", with("sub", with("a", 1))), "object", false},
		{"nothing", "", "not signed", false},
		{"nonsense", "a.b.c", "not signed", false},
		{"too long", sign(t, jose.ES256, s.ec, "e", with("x", strings.Repeat("x", maxSize))), "too long", false},
		{"JSON serialization", `{"payload":"e30","signatures":[]}`, "not signed", false},
	} {
		t.Run(c.name, func(t *testing.T) {
			v := verifier(t, nil)
			if c.secret {
				v = verifier(t, withSecret(t))
			}
			got, err := v.Verify(t.Context(), c.token)
			if err != nil {
				if c.want == "" || !errors.Is(err, ErrInvalid) || !strings.Contains(err.Error(), c.want) {
					t.Fatalf("%v, want %q", err, c.want)
				}
				if v.Known(c.token) != nil {
					t.Error("it is known")
				}
				return
			}
			if text := fieldsText(got); text != c.want {
				t.Errorf("%q, want %q", text, c.want)
			}
			if again := v.Known(c.token); again != got {
				t.Error("it is not known")
			}
		})
	}
}

// tamper puts another payload into a token.
func tamper(token, payload string) string {
	parts := strings.Split(token, ".")
	return parts[0] + "." + base64.RawURLEncoding.EncodeToString([]byte(payload)) + "." + parts[2]
}

func fieldsText(id *Identity) string {
	var parts []string
	for _, f := range id.Fields {
		parts = append(parts, f.Name+"="+f.Value)
	}
	return strings.Join(parts, " ")
}

func TestKnownUntilItExpires(t *testing.T) {
	at := now
	v := verifier(t, func(c *Config) {
		c.Now = func() time.Time { return at }
		c.Leeway = time.Minute
	})
	token := sign(t, jose.ES256, signers().ec, "e", map[string]any{"exp": now.Add(time.Hour).Unix()})
	if _, err := v.Verify(t.Context(), token); err != nil {
		t.Fatal(err)
	}
	at = now.Add(time.Hour + 59*time.Second)
	if v.Known(token) == nil {
		t.Error("forgotten before it expired")
	}
	at = now.Add(time.Hour + time.Minute)
	if v.Known(token) != nil {
		t.Error("known when it had expired")
	}
	at = at.Add(time.Second)
	if _, err := v.Verify(t.Context(), token); !errors.Is(err, ErrInvalid) {
		t.Errorf("verified when it had expired: %v", err)
	}
}

func TestNewRejectsInvalidConfig(t *testing.T) {
	keys, err := Secret(shared)
	if err != nil {
		t.Fatal(err)
	}
	for _, alg := range []string{"none", "", "RS128", "hs256", "A128GCM"} {
		if _, err := New(Config{Issuer: issuer, Keys: keys, Algorithms: []string{alg}}); err == nil {
			t.Errorf("algorithm %q is taken", alg)
		}
	}
	if _, err := Secret([]byte("short")); err == nil {
		t.Error("a short secret is taken")
	}
	for _, text := range []string{``, `{}`, `{"keys":[]}`, `[]`, `{"keys":[{"kty":"oct","k":"AAAA"}]}`, `{"keys":[{"kty":"x"}]}`} {
		if _, err := ParseSet([]byte(text)); err == nil {
			t.Errorf("key set %q is taken", text)
		}
	}
	private, err := json.Marshal(jose.JSONWebKeySet{Keys: []jose.JSONWebKey{{Key: signers().ec}}})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := ParseSet(private); err == nil {
		t.Error("a private key is taken")
	}
}

// FuzzVerify checks that only signed tokens are accepted and nothing panics.
func FuzzVerify(f *testing.F) {
	s := signers()
	v, hs := verifier(f, nil), verifier(f, withSecret(f))
	good := map[string]bool{}
	for _, token := range []string{sign(f, jose.ES256, s.ec, "e", nil), sign(f, jose.RS256, s.rsa, "r", nil), sign(f, jose.HS256, shared, "", nil)} {
		good[token] = true
		f.Add(token)
	}
	f.Add("")
	f.Add("..")
	f.Add(raw(`{"alg":"none"}`, `{}`, nil))
	f.Add(raw(`{"alg":"HS256","kid":"r"}`, `{"exp":1e400}`, []byte("x")))
	f.Fuzz(func(t *testing.T, token string) {
		for _, v := range []*Verifier{v, hs} {
			id, err := v.Verify(context.Background(), token)
			if err == nil && (!sameSigned(good, token) || !reflect.DeepEqual(id.Fields, []Field{{"X-User", "ann"}})) {
				t.Fatalf("%q is taken as %v", token, id.Fields)
			}
			if err != nil && !errors.Is(err, ErrInvalid) {
				t.Fatal(err)
			}
		}
	})
}

// sameSigned reports whether token has the signed part of a valid token. Base64 has several
// spellings.
func sameSigned(good map[string]bool, token string) bool {
	for g := range good {
		if g[:strings.LastIndexByte(g, '.')] == strings.Map(func(c rune) rune {
			if c == '\r' || c == '\n' || c == ' ' || c == '\t' {
				return -1
			}
			return c
		}, token[:max(strings.LastIndexByte(token, '.'), 0)]) {
			return true
		}
	}
	return false
}

func BenchmarkVerify(b *testing.B) {
	s := signers()
	for name, token := range map[string]string{"RS256": sign(b, jose.RS256, s.rsa, "r", nil), "ES256": sign(b, jose.ES256, s.ec, "e", nil)} {
		v := verifier(b, nil)
		b.Run(name+"/first", func(b *testing.B) {
			for b.Loop() {
				v.known = cache.New[*Identity](cacheBytes)
				if _, err := v.Verify(b.Context(), token); err != nil {
					b.Fatal(err)
				}
			}
		})
		b.Run(name+"/known", func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				if v.Known(token) == nil {
					b.Fatal("not known")
				}
			}
		})
	}
}
