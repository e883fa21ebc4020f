package main

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/go-jose/go-jose/v4/jwt"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// manyTokens exceeds the capacity of the gateway's token cache.
const manyTokens = 60_000

// tokens measures the cost of route rules against a plain route: a rate limit with header edits, a
// cached ES256 token, and uncached tokens.
func (b *bench) tokens(ctx context.Context, rounds int) error {
	keys, err := b.issue()
	if err != nil {
		return err
	}
	self, err := os.Executable()
	if err != nil {
		return err
	}
	free, err := b.launch(ctx, "no rules", 18170, proxyCPU, self, "serve", "loops", "18170", "tokens", keys)
	if err != nil {
		return err
	}
	limited, known, fresh := *free, *free, *free
	limited.name, limited.path = "rate limit, headers", "/limited"
	known.name, known.path, known.script = "token, remembered", "/members", b.file("one.lua")
	fresh.name, fresh.path, fresh.script = "token, verified", "/members", b.file("many.lua")
	return b.turns("rules of routes, 200 bytes, 64 connections", rounds, []*proxy{free, &limited, &known, &fresh},
		func(p *proxy) (sample, error) { return b.wrk(ctx, p, p.url(200), 64) })
}

// issue writes tokens, wrk scripts that send them, and the key set. It returns the key set's path.
func (b *bench) issue() (string, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return "", err
	}
	signer, err := jose.NewSigner(jose.SigningKey{Algorithm: jose.ES256, Key: jose.JSONWebKey{Key: key, KeyID: "1"}}, nil)
	if err != nil {
		return "", err
	}
	all := make([]string, manyTokens)
	for i := range all {
		all[i], err = jwt.Signed(signer).Claims(jwt.Claims{
			Issuer: "bench", Subject: fmt.Sprint("user-", i), Expiry: jwt.NewNumericDate(time.Now().Add(24 * time.Hour)),
		}).Serialize()
		if err != nil {
			return "", err
		}
	}
	list, err := b.write("tokens", strings.Join(all, "\n"))
	if err != nil {
		return "", err
	}
	if _, err := b.write("one.lua", fmt.Sprintf("wrk.headers[\"Authorization\"] = \"Bearer %s\"\n", all[0])); err != nil {
		return "", err
	}
	if _, err := b.write("many.lua", fmt.Sprintf(`local all, i = {}, 0
for line in io.lines(%q) do all[#all + 1] = line end
request = function()
	i = i %% #all + 1
	return wrk.format("GET", nil, {["Authorization"] = "Bearer " .. all[i]})
end
`, list)); err != nil {
		return "", err
	}
	set, err := json.Marshal(jose.JSONWebKeySet{Keys: []jose.JSONWebKey{{Key: key.Public(), KeyID: "1", Algorithm: "ES256", Use: "sig"}}})
	if err != nil {
		return "", err
	}
	return b.write("keys.json", string(set))
}

// seedTokens adds a route that requires a token signed by the key set in keys, and one with a rate
// limit and header edits.
func seedTokens(tx *store.Tx, keys string) error {
	data, err := os.ReadFile(keys)
	if err != nil {
		return err
	}
	sum := sha256.Sum256(data)
	file := &holdfast.File{App: "bench", Name: holdfast.GatewayFile + "keys", Digest: "sha256:" + hex.EncodeToString(sum[:]), Data: data}
	tx.Put(file)
	return seed(tx, holdfast.Spec{Routes: []holdfast.Route{{PathPrefix: "/members", Strip: true, Port: backendPort, Auth: &holdfast.Auth{
		JWT: &holdfast.JWTAuth{
			Issuer: "bench", Algorithms: []string{"ES256"}, KeySet: &holdfast.FileRef{Name: file.Name, Digest: file.Digest}, Header: "Authorization",
			Claims: []holdfast.ClaimHeader{{Claim: "sub", Header: "X-User"}},
		},
	}}, {
		PathPrefix: "/limited", Strip: true, Port: backendPort,
		RateLimit:       &holdfast.RateLimit{Requests: 1_000_000, Per: holdfast.Duration(time.Second), Burst: 1_000_000, By: "client"},
		RequestHeaders:  &holdfast.HeaderEdits{Set: map[string]string{"X-Bench": "bench"}, Remove: []string{"User-Agent"}},
		ResponseHeaders: &holdfast.HeaderEdits{Set: map[string]string{"X-Content-Type-Options": "nosniff"}, Remove: []string{"Server"}},
	}}})
}
