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
)

// The other proxies' TLS files. The key is P-256, like those from the gateway's local CA.
const (
	certFile = "cert.pem"
	keyFile  = "key.pem"
	pairFile = "pair.pem"
)

// certify makes the peers' certificate.
func (b *bench) certify() error {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return err
	}
	cert := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "localhost"}, DNSNames: []string{"localhost"},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(24 * time.Hour),
	}
	der, err := x509.CreateCertificate(rand.Reader, cert, cert, key.Public(), key)
	if err != nil {
		return err
	}
	secret, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return err
	}
	public := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
	private := pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: secret})
	for name, data := range map[string][]byte{certFile: public, keyFile: private, pairFile: append(public, private...)} {
		if err := os.WriteFile(b.file(name), data, 0o600); err != nil {
			return err
		}
	}
	return nil
}

// secure measures TLS: HTTP/1.1 and HTTP/2 on persistent connections, and a new handshake per
// request.
func (b *bench) secure(ctx context.Context, rounds int, sizes []int) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	if err := os.WriteFile(b.file("gateway.key"), []byte(strings.Repeat("5a", 32)), 0o600); err != nil {
		return err
	}
	own, err := b.launch(ctx, "holdfast", 18140, proxyCPU, self, "serve", "loops", "18140", "secure", "18141", b.file("gateway.key"))
	if err != nil {
		return err
	}
	own.secure = 18141
	var candidates []*proxy
	for _, p := range b.proxies[1:] {
		if p.secure != 0 {
			candidates = append(candidates, p)
		}
	}
	for _, size := range sizes {
		what := fmt.Sprintf("TLS 1.3, HTTP/1.1, %d bytes, 64 connections", size)
		err := b.turns(what, rounds, candidates, func(p *proxy) (sample, error) { return b.wrk(ctx, p, p.secureURL(size), 64) })
		if err != nil {
			return err
		}
	}
	err = b.turns("TLS 1.3, a full handshake and a request of 200 bytes each, 16 at a time", rounds, candidates, func(p *proxy) (sample, error) {
		return b.wrk(ctx, p, p.secureURL(200), 16, "Connection: close")
	})
	if err != nil {
		return err
	}
	return b.http2(ctx, rounds, sizes, "over TLS", candidates, (*proxy).secureURL)
}
