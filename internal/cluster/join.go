package cluster

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Paths that need no client certificate.
const (
	helloPath = "/cluster/hello"
	joinPath  = "/cluster/join"
	maxJoin   = 64 << 10
)

func isJoin(path string) bool {
	return path == helloPath || path == joinPath || path == readmitPath || path == endorsePath
}

// Hello is the public information about a cluster.
type Hello struct {
	Cluster string    `json:"cluster"`
	Version string    `json:"version"`
	Now     time.Time `json:"now"`
}

// JoinRequest asks for a certificate.
type JoinRequest struct {
	Token   string `json:"token"`
	Kind    Kind   `json:"kind"`
	ID      string `json:"id"` // node ID or user name
	Name    string `json:"name"`
	Version string `json:"version"`
	Request []byte `json:"request"` // certificate request, DER
	// External is set if the node can reach the cluster's external etcd, and so should become a
	// member.
	External bool `json:"external,omitempty"`
}

// JoinResponse holds what a node or user needs after joining.
type JoinResponse struct {
	Certificate []byte        `json:"certificate"` // PEM
	Root        []byte        `json:"root"`        // PEM
	Role        holdfast.Role `json:"role"`
	// GatewayKey is the content of GatewayKeyFile, for nodes only.
	GatewayKey []byte `json:"gatewayKey,omitempty"`
	// Members maps the members' node IDs to their addresses.
	Members map[string]string `json:"members"`
	Warning string            `json:"warning,omitempty"` // shown to the operator
}

// Registrar handles join and readmission requests. Join redeems the token and issues the
// certificate atomically.
type Registrar interface {
	Join(ctx context.Context, req JoinRequest) (JoinResponse, error)
	Readmit(ctx context.Context, req ReadmitRequest) (ReadmitResponse, error)
}

// JoinHandler serves unauthenticated clients. It calls hello for each request, so the time is
// current.
func JoinHandler(hello func() Hello, r Registrar) http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET "+helloPath, func(w http.ResponseWriter, _ *http.Request) { reply(w, hello(), nil) })
	mux.HandleFunc("POST "+joinPath, jsonHandler(r.Join))
	mux.HandleFunc("POST "+readmitPath, jsonHandler(r.Readmit))
	return mux
}

func jsonHandler[Q, A any](answer func(context.Context, Q) (A, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, req *http.Request) {
		var ask Q
		if err := json.NewDecoder(http.MaxBytesReader(w, req.Body, maxJoin)).Decode(&ask); err != nil {
			reply(w, nil, holdfast.Errorf(holdfast.ErrInvalid, "read request: %w", err))
			return
		}
		a, err := answer(req.Context(), ask)
		reply(w, a, err)
	}
}

// wireError is a serialized error that keeps its kind.
type wireError struct {
	Kind string `json:"kind"`
	Text string `json:"error"`
}

var statuses = []struct {
	kind error
	code int
}{
	{holdfast.ErrInvalid, http.StatusBadRequest},
	{holdfast.ErrNotFound, http.StatusForbidden}, // unknown token; do not reveal more to a client that guesses
	{holdfast.ErrForbidden, http.StatusForbidden},
	{holdfast.ErrConflict, http.StatusConflict},
	{holdfast.ErrUnavailable, http.StatusServiceUnavailable},
}

func reply(w http.ResponseWriter, answer any, err error) {
	w.Header().Set("Content-Type", "application/json")
	if err == nil {
		json.NewEncoder(w).Encode(answer) //nolint:errcheck // the reader is gone
		return
	}
	code, text := http.StatusInternalServerError, wireError{Text: err.Error()}
	for _, s := range statuses {
		if errors.Is(err, s.kind) {
			code, text.Kind = s.code, s.kind.Error()
		}
	}
	w.WriteHeader(code)
	json.NewEncoder(w).Encode(text) //nolint:errcheck // the reader is gone
}

// maxSkew is the largest clock difference allowed when joining. Leases and certificates are
// unreliable beyond it.
const maxSkew = 30 * time.Second

// Join joins the cluster at addr and returns the new credentials. The private key never leaves this
// process. Errors name the cause: token, CA, clock, name, version or network.
func Join(ctx context.Context, addr string, token Token, req JoinRequest, now func() time.Time) (*Credentials, JoinResponse, error) {
	client := anonymousClient(addr, pinnedMember(token.Fingerprint))
	defer client.CloseIdleConnections()
	var hello Hello
	if err := call(ctx, client, http.MethodGet, helloPath, nil, &hello); err != nil {
		return nil, JoinResponse{}, fmt.Errorf("join the cluster at %s: %w", addr, err)
	}
	if err := compareClocks(now(), hello.Now); err != nil {
		return nil, JoinResponse{}, fmt.Errorf("join the cluster at %s: %w", addr, err)
	}
	c, answer, err := redeem(ctx, client, token, req)
	if err != nil {
		return nil, JoinResponse{}, fmt.Errorf("join the cluster at %s: %w", addr, err)
	}
	return c, answer, nil
}

// anonymousClient returns an HTTP client for addr that presents no certificate.
func anonymousClient(addr string, config *tls.Config) *http.Client {
	return &http.Client{Transport: &http.Transport{
		DisableKeepAlives: true,
		DialTLSContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return dial(ctx, remoteDialTimeout, addr, config)
		},
	}}
}

func redeem(ctx context.Context, client *http.Client, token Token, req JoinRequest) (*Credentials, JoinResponse, error) {
	key, err := NewKey()
	if err != nil {
		return nil, JoinResponse{}, err
	}
	req.Token = token.String()
	if req.Request, err = Request(key); err != nil {
		return nil, JoinResponse{}, err
	}
	var answer JoinResponse
	if err := call(ctx, client, http.MethodPost, joinPath, req, &answer); err != nil {
		return nil, JoinResponse{}, err
	}
	c, err := NewCredentials(answer.Root, answer.Certificate, key)
	if err != nil {
		return nil, JoinResponse{}, err
	}
	if c.Fingerprint() != token.Fingerprint {
		return nil, JoinResponse{}, wrongAuthority(c.Fingerprint(), token.Fingerprint)
	}
	return c, answer, nil
}

func compareClocks(here, there time.Time) error {
	skew := here.Sub(there)
	if skew.Abs() <= maxSkew {
		return nil
	}
	return holdfast.Errorf(holdfast.ErrInvalid, "this machine's clock reads %s and the cluster's reads %s: they differ by %s; correct the wrong one (chronyc makestep, timedatectl set-ntp true) and join again",
		here.UTC().Format(time.RFC3339), there.UTC().Format(time.RFC3339), skew.Abs().Round(time.Second))
}

// pinned trusts any certificate signed by a CA with one of the given fingerprints. It ignores names
// and validity periods; the clocks are compared afterwards.
func pinned(want ...string) *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13, NextProtos: []string{webProtocol},
		InsecureSkipVerify: true, // verified by fingerprint below: the joiner has no roots yet
		VerifyConnection: func(state tls.ConnectionState) error {
			for _, root := range state.PeerCertificates[1:] {
				if slices.Contains(want, fingerprint(root)) {
					return state.PeerCertificates[0].CheckSignatureFrom(root)
				}
			}
			got := "none"
			if n := len(state.PeerCertificates); n > 1 {
				got = fingerprint(state.PeerCertificates[n-1])
			}
			return wrongAuthority(got, want[0])
		},
	}
}

// pinnedMember is like pinned but trusts only members. A user or worker that received a join token
// could redeem it and become a member.
func pinnedMember(want string) *tls.Config {
	config := pinned(want)
	signed := config.VerifyConnection
	config.VerifyConnection = func(state tls.ConnectionState) error {
		if err := signed(state); err != nil {
			return err
		}
		id, err := peerOf(&state)
		if err == nil && (id.Kind != NodeKind || !id.Member) {
			err = holdfast.Errorf(holdfast.ErrUnavailable, "%s is not a member, so the token was not sent; join through a member (holdfast node ls)", id)
		}
		return err
	}
	return config
}

func wrongAuthority(got, want string) error {
	return holdfast.Errorf(holdfast.ErrInvalid, "the server is not in the cluster that created the token: its CA is %.16s, the token expects %.16s", got, want)
}

func call(ctx context.Context, client *http.Client, method, path string, in, out any) error {
	var body io.Reader
	if in != nil {
		text, err := json.Marshal(in)
		if err != nil {
			return fmt.Errorf("encode join request: %w", err)
		}
		body = bytes.NewReader(text)
	}
	req, err := http.NewRequestWithContext(ctx, method, "https://cluster"+path, body)
	if err != nil {
		return fmt.Errorf("create request: %w", err)
	}
	resp, err := client.Do(req)
	if err != nil {
		return errors.Unwrap(err) // drop the *url.Error, whose URL is a placeholder
	}
	defer resp.Body.Close()
	limited := io.LimitReader(resp.Body, maxJoin)
	if resp.StatusCode == http.StatusOK {
		return json.NewDecoder(limited).Decode(out)
	}
	var f wireError
	if err := json.NewDecoder(limited).Decode(&f); err != nil || f.Text == "" {
		return holdfast.Errorf(holdfast.ErrUnavailable, "ask %s: %s", path, resp.Status)
	}
	for _, s := range statuses {
		if s.kind.Error() == f.Kind {
			return holdfast.Errorf(s.kind, "%s", f.Text)
		}
	}
	return errors.New(f.Text)
}
