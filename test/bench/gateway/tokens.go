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
	"github.com/holdfast/holdfast/test/bench/must"
)

// manyTokens exceeds the capacity of the gateway's token cache.
const manyTokens = 60_000

// tokens measures the cost of route rules against a plain route: a rate limit with header edits, a
// cached ES256 token, and uncached tokens.
func (b *bench) tokens(ctx context.Context, rounds int) {
	keys := b.issue()
	free := b.gateway(ctx, "no rules", "loops", 18170, "tokens", keys)
	limited, known, fresh := *free, *free, *free
	limited.name, limited.path = "rate limit, headers", "/limited"
	known.name, known.path, known.script = "token, remembered", "/members", b.file("one.lua")
	fresh.name, fresh.path, fresh.script = "token, verified", "/members", b.file("many.lua")
	b.turns("rules of routes, 200 bytes, 64 connections", rounds, []*proxy{free, &limited, &known, &fresh},
		func(p *proxy) sample { return b.wrk(ctx, p, p.url(200), 64) })
}

// issue writes tokens, wrk scripts that send them, and the key set. It returns the key set's path.
func (b *bench) issue() string {
	key := must.Get(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	signer := must.Get(jose.NewSigner(jose.SigningKey{Algorithm: jose.ES256, Key: jose.JSONWebKey{Key: key, KeyID: "1"}}, nil))
	all := make([]string, manyTokens)
	for i := range all {
		all[i] = must.Get(jwt.Signed(signer).Claims(jwt.Claims{
			Issuer: "bench", Subject: fmt.Sprint("user-", i), Expiry: jwt.NewNumericDate(time.Now().Add(24 * time.Hour)),
		}).Serialize())
	}
	list := b.write("tokens", strings.Join(all, "\n"))
	b.write("one.lua", fmt.Sprintf("wrk.headers[\"Authorization\"] = \"Bearer %s\"\n", all[0]))
	b.write("many.lua", fmt.Sprintf(`local all, i = {}, 0
for line in io.lines(%q) do all[#all + 1] = line end
request = function()
	i = i %% #all + 1
	return wrk.format("GET", nil, {["Authorization"] = "Bearer " .. all[i]})
end
`, list))
	set := must.Get(json.Marshal(jose.JSONWebKeySet{Keys: []jose.JSONWebKey{{Key: key.Public(), KeyID: "1", Algorithm: "ES256", Use: "sig"}}}))
	return b.write("keys.json", string(set))
}

// seedTokens adds a route that requires a token signed by the key set in keys, and one with a rate
// limit and header edits.
func seedTokens(tx *store.Tx, keys string) {
	data := must.Get(os.ReadFile(keys))
	sum := sha256.Sum256(data)
	file := &holdfast.File{App: "bench", Name: holdfast.GatewayFile + "keys", Digest: "sha256:" + hex.EncodeToString(sum[:]), Data: data}
	tx.Put(file)
	seed(tx, holdfast.Spec{Routes: []holdfast.Route{{PathPrefix: "/members", Strip: true, Port: backendPort, Auth: &holdfast.Auth{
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
