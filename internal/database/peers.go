package database

import (
	"bufio"
	"bytes"
	"context"
	"crypto/ed25519"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"
	"net/http"
	"net/netip"
	"sync"
)

// Managers call each other over TLS, so that their token and the copies of the data do not cross the network in the clear. All of
// them derive the same key from the database's password, and a caller accepts no other. The agent is on the manager's own machine,
// and uses plain HTTP on the same port.

func peerKey(password string) ed25519.PrivateKey {
	mac := hmac.New(sha256.New, []byte(password))
	mac.Write([]byte("peer key"))
	return ed25519.NewKeyFromSeed(mac.Sum(nil))
}

// acceptTLS returns a listener whose connections use TLS if their client does.
func acceptTLS(l net.Listener, password string) net.Listener {
	certificate := sync.OnceValues(func() (*tls.Certificate, error) {
		key, template := peerKey(password), new(x509.Certificate)
		der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
		return &tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}, err
	})
	return optionalTLS{l, &tls.Config{
		MinVersion: tls.VersionTLS13, GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return certificate() },
	}}
}

type optionalTLS struct {
	net.Listener
	config *tls.Config
}

func (l optionalTLS) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return lazyConn{conn, sync.OnceValue(func() net.Conn {
		const handshakeRecord = 0x16
		peeked := peekedConn{conn, bufio.NewReader(conn)}
		if first, err := peeked.r.Peek(1); err == nil && first[0] == handshakeRecord {
			return tls.Server(peeked, l.config)
		}
		return peeked
	})}, nil
}

// lazyConn chooses its protocol at the first read, so that a silent client does not block Accept.
type lazyConn struct {
	net.Conn
	stream func() net.Conn
}

func (c lazyConn) Read(p []byte) (int, error)  { return c.stream().Read(p) }
func (c lazyConn) Write(p []byte) (int, error) { return c.stream().Write(p) }

type peekedConn struct {
	net.Conn
	r *bufio.Reader
}

func (c peekedConn) Read(p []byte) (int, error) { return c.r.Read(p) }

// Peers calls the managers of other members.
type Peers struct {
	password  string
	transport *http.Transport
}

// NewPeers returns a client of the managers of the database that has this password.
func NewPeers(password string) *Peers {
	public, transport := peerKey(password).Public(), peers.Clone()
	transport.TLSClientConfig = &tls.Config{
		MinVersion: tls.VersionTLS13, InsecureSkipVerify: true, // VerifyConnection checks the key itself
		VerifyConnection: func(s tls.ConnectionState) error {
			if key, ok := s.PeerCertificates[0].PublicKey.(ed25519.PublicKey); !ok || !key.Equal(public) {
				return errors.New("it is not a member of this database")
			}
			return nil
		},
	}
	return &Peers{password: password, transport: transport}
}

// CallPrimary is like CallPeer over TLS.
func (p *Peers) CallPrimary(ctx context.Context, primary netip.Addr, path string, body []byte) (*http.Response, error) {
	return post(ctx, p.transport, "https", primary, p.password, path, bytes.NewReader(body))
}
