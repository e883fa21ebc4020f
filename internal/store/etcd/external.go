package etcd

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// External configures the connection to a user-managed etcd.
type External struct {
	URLs []string // endpoints; at least one
	// CAFile holds the CAs that verify the server. Default: the system roots.
	CAFile string
	// CertFile and KeyFile are the client certificate. Default: none.
	CertFile, KeyFile string
	// Log gets the client's warnings and errors. Default: none.
	Log *slog.Logger
}

// Requirements and timeouts for an external etcd.
const (
	oldestMajor, oldestMinor = 3, 4
	externalOps              = 10_000       // per transaction
	externalBytes            = requestBytes // per transaction
	dialWait                 = 5 * time.Second
	readWait                 = 30 * time.Second // to read the whole state or send the largest transaction
	responseWait             = 2 * time.Second
	probeWait                = time.Second
)

// Client stores the state in an external etcd, which should be dedicated to Holdfast. It implements
// store.KV.
type Client struct{ kv }

// errNoResponse is returned for a write that etcd did not respond to.
var errNoResponse = holdfast.Errorf(holdfast.ErrUnavailable, "the external etcd does not respond; the change may or may not have been written")

// Dial connects to an external etcd. It returns ErrInvalid if that etcd is unsuitable, and
// ErrUnavailable if no member is reachable.
func Dial(ctx context.Context, cfg External) (*Client, error) {
	if cfg.Log == nil {
		cfg.Log = slog.New(slog.DiscardHandler)
	}
	trust, err := cfg.tls()
	if err != nil {
		return nil, err
	}
	config := clientv3.Config{
		Endpoints: cfg.URLs, TLS: trust, DialKeepAliveTime: 10 * time.Second, DialKeepAliveTimeout: dialWait,
		MaxCallSendMsgSize: externalBytes + 1<<20, Logger: newFault(cfg.Log).logger(),
	}
	if err := inspect(ctx, config, cfg.Log); err != nil {
		return nil, fmt.Errorf("external etcd: %w", err)
	}
	client, err := clientv3.New(config)
	if err != nil {
		return nil, fmt.Errorf("external etcd: %w", err)
	}
	c := &Client{kv{client: client}}
	c.begin = func(ctx context.Context) (context.Context, context.CancelFunc, error) {
		ctx, cancel := context.WithTimeoutCause(ctx, leaderWait, errNoResponse)
		return ctx, cancel, nil
	}
	c.closing, c.close = context.WithCancel(context.Background())
	return c, nil
}

func (cfg External) tls() (*tls.Config, error) {
	out := &tls.Config{MinVersion: tls.VersionTLS12}
	if cfg.CAFile != "" {
		text, err := os.ReadFile(cfg.CAFile)
		if err != nil {
			return nil, holdfast.Errorf(holdfast.ErrInvalid, "--etcd-ca: %w", err)
		}
		out.RootCAs = x509.NewCertPool()
		if !out.RootCAs.AppendCertsFromPEM(text) {
			return nil, holdfast.Errorf(holdfast.ErrInvalid, "--etcd-ca %s: no PEM certificate found", cfg.CAFile)
		}
	}
	if cfg.CertFile == "" {
		return out, nil
	}
	if _, err := tls.LoadX509KeyPair(cfg.CertFile, cfg.KeyFile); err != nil {
		return nil, holdfast.Errorf(holdfast.ErrInvalid, "--etcd-cert, --etcd-key: %w", err)
	}
	out.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { // reloaded each time to pick up renewals
		cert, err := tls.LoadX509KeyPair(cfg.CertFile, cfg.KeyFile)
		return &cert, err
	}
	return out, nil
}

// inspect checks each member's version, then probes the transaction limits with read-only
// transactions. Unreachable members are logged; it is an error only if all are unreachable.
func inspect(ctx context.Context, config clientv3.Config, log *slog.Logger) error {
	config.MaxUnaryRetries = 1
	client, err := clientv3.New(config)
	if err != nil {
		return err
	}
	defer client.Close()
	var away []error
	for _, url := range config.Endpoints {
		version, err := versionOf(ctx, client, url)
		if err != nil {
			away = append(away, memberError(url, cmp.Or(probeTLS(ctx, config.TLS, url), err)))
			continue
		}
		if err := checkVersion(url, version); err != nil {
			return err
		}
	}
	if len(away) == len(config.Endpoints) {
		return errors.Join(away...)
	}
	for _, err := range away {
		log.Warn("external etcd", "err", err)
	}
	return checkLimits(ctx, client)
}

// versionOf queries one member directly. The client would wait for an unreachable member and hide
// the cause.
func versionOf(ctx context.Context, client *clientv3.Client, url string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, dialWait)
	defer cancel()
	conn, err := client.Dial(url)
	if err != nil {
		return "", err
	}
	defer conn.Close()
	answer, err := pb.NewMaintenanceClient(conn).Status(ctx, &pb.StatusRequest{})
	return answer.GetVersion(), err
}

// probeTLS opens an idle TLS connection and returns the error with which the member rejects it, if
// any. gRPC may report only that the connection was closed.
func probeTLS(ctx context.Context, trust *tls.Config, url string) error {
	addr, secured := strings.CutPrefix(url, "https://")
	if !secured {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, probeWait)
	defer cancel()
	conn, err := (&tls.Dialer{Config: trust}).DialContext(ctx, "tcp", strings.TrimSuffix(addr, "/"))
	if err != nil {
		return err
	}
	defer conn.Close()
	conn.SetReadDeadline(time.Now().Add(probeWait)) //nolint:errcheck // the read reports it
	if _, err = conn.Read(make([]byte, 1)); errors.Is(err, os.ErrDeadlineExceeded) {
		return nil
	}
	return err
}

// memberError assigns an error kind to a member's error. gRPC reports TLS errors only as text.
func memberError(url string, err error) error {
	text := status.Convert(err).Message()
	if strings.Contains(text, "tls: ") || strings.Contains(text, "x509: ") {
		return holdfast.Errorf(holdfast.ErrInvalid, "%s: %s: check --etcd-ca, --etcd-cert and --etcd-key", url, text)
	}
	return holdfast.Errorf(holdfast.ErrUnavailable, "%s: %s", url, text)
}

func checkVersion(url, version string) error {
	var major, minor int
	if n, err := fmt.Sscanf(version, "%d.%d", &major, &minor); n != 2 || err != nil {
		return holdfast.Errorf(holdfast.ErrInvalid, "%s: its version is %q", url, version)
	}
	if major < oldestMajor || major == oldestMajor && minor < oldestMinor {
		return holdfast.Errorf(holdfast.ErrInvalid, "%s: version %s is too old: %d.%d or newer is needed", url, version, oldestMajor, oldestMinor)
	}
	return nil
}

func checkLimits(ctx context.Context, client *clientv3.Client) error {
	ctx, cancel := context.WithTimeout(ctx, readWait)
	defer cancel()
	many := make([]clientv3.Cmp, externalOps)
	for i := range many {
		many[i] = clientv3.Compare(clientv3.ModRevision("\x00"), "=", 0)
	}
	large := clientv3.Compare(clientv3.Value("\x00"), "=", strings.Repeat("x", externalBytes))
	for _, conditions := range [][]clientv3.Cmp{many, {large}} {
		_, err := client.Txn(ctx).If(conditions...).Commit()
		switch {
		case errors.Is(err, rpctypes.ErrTooManyOps), errors.Is(err, rpctypes.ErrRequestTooLarge), status.Code(err) == codes.ResourceExhausted:
			return holdfast.Errorf(holdfast.ErrInvalid, "its limits are too low (%w): start its members with --max-txn-ops %d --max-request-bytes %d", err, externalOps, externalBytes)
		case err != nil:
			return holdfast.Errorf(holdfast.ErrUnavailable, "query its limits: %w", err)
		}
	}
	return nil
}

// Range implements store.KV.
func (c *Client) Range(ctx context.Context, prefix string) ([]store.Entry, int64, error) {
	reading, cancel := context.WithTimeout(ctx, readWait)
	defer cancel()
	entries, revision, err := c.kv.Range(reading, prefix)
	if err != nil && ctx.Err() == nil && reading.Err() != nil {
		err = holdfast.Errorf(holdfast.ErrUnavailable, "the external etcd does not respond")
	}
	return entries, revision, err
}

// Watch implements store.KV. It ends when the connected member loses its leader, because another
// member may still have one.
func (c *Client) Watch(ctx context.Context, prefix string, from int64) (<-chan store.Batch, error) {
	return c.kv.Watch(clientv3.WithRequireLeader(ctx), prefix, from)
}

// HasLeader reports whether etcd has a quorum.
func (c *Client) HasLeader() bool {
	ctx, cancel := context.WithTimeout(c.closing, responseWait)
	defer cancel()
	_, err := c.client.Get(ctx, "\x00")
	return err == nil
}

// Close implements store.KV.
func (c *Client) Close() error {
	if c.stop() {
		return nil
	}
	c.work.Wait()
	if err := c.client.Close(); err != nil && !errors.Is(err, context.Canceled) {
		return fmt.Errorf("close client of the external etcd: %w", err)
	}
	return nil
}

var _ store.KV = (*Client)(nil)
