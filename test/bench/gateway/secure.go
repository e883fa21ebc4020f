package main

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"math/big"
	"os"
	"strings"
	"time"

	"github.com/holdfast/holdfast/test/bench/must"
)

// The other proxies' TLS files. The key is P-256, like those from the gateway's local CA.
const (
	certFile = "cert.pem"
	keyFile  = "key.pem"
	pairFile = "pair.pem"
)

// certify makes the peers' certificate.
func (b *bench) certify() {
	key := must.Get(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	cert := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "localhost"}, DNSNames: []string{"localhost"},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(24 * time.Hour),
	}
	der := must.Get(x509.CreateCertificate(rand.Reader, cert, cert, key.Public(), key))
	secret := must.Get(x509.MarshalPKCS8PrivateKey(key))
	public := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
	private := pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: secret})
	for name, data := range map[string][]byte{certFile: public, keyFile: private, pairFile: append(public, private...)} {
		must.Do(os.WriteFile(b.file(name), data, 0o600))
	}
}

// secure measures TLS: HTTP/1.1 and HTTP/2 on persistent connections, and a new handshake per
// request.
func (b *bench) secure(ctx context.Context, rounds int, sizes []int) {
	must.Do(os.WriteFile(b.file("gateway.key"), []byte(strings.Repeat("5a", 32)), 0o600))
	own := b.gateway(ctx, "holdfast", "loops", 18140, "secure", "18141", b.file("gateway.key"))
	own.secure = 18141
	var candidates []*proxy
	for _, p := range b.proxies[1:] {
		if p.secure != 0 {
			candidates = append(candidates, p)
		}
	}
	for _, size := range sizes {
		what := fmt.Sprintf("TLS 1.3, HTTP/1.1, %d bytes, 64 connections", size)
		b.turns(what, rounds, candidates, func(p *proxy) sample { return b.wrk(ctx, p, p.secureURL(size), 64) })
	}
	b.turns("TLS 1.3, a full handshake and a request of 200 bytes each, 16 at a time", rounds, candidates, func(p *proxy) sample {
		return b.wrk(ctx, p, p.secureURL(200), 16, "Connection: close")
	})
	b.http2(ctx, rounds, sizes, "over TLS", candidates, (*proxy).secureURL)
}
