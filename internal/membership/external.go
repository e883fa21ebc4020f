package membership

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"strings"

	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/store/etcd"
	"github.com/holdfast/holdfast/internal/sys/durable"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// external reports whether an external etcd has the state.
func (cfg Config) external() bool { return len(cfg.Etcd.URLs) > 0 }

// CheckExternal validates the --etcd flags.
func CheckExternal(e etcd.External) error {
	if len(e.URLs) == 0 && (e.CAFile != "" || e.CertFile != "" || e.KeyFile != "") {
		return holdfast.Errorf(holdfast.ErrInvalid, "--etcd-ca, --etcd-cert and --etcd-key require --etcd")
	}
	if (e.CertFile == "") != (e.KeyFile == "") {
		return holdfast.Errorf(holdfast.ErrInvalid, "--etcd-cert and --etcd-key must be used together")
	}
	for _, text := range e.URLs {
		u, err := url.Parse(text)
		if err != nil || u.Scheme != "https" && u.Scheme != "http" || u.Port() == "" || strings.Trim(u.Path, "/") != "" {
			return holdfast.Errorf(holdfast.ErrInvalid, "--etcd %s: want https://HOST:PORT", text)
		}
		if host := u.Hostname(); u.Scheme == "http" && host != "localhost" && !isLoopback(host) {
			return holdfast.Errorf(holdfast.ErrInvalid, "--etcd %s: the cluster state contains secrets: use https unless etcd runs on this machine", text)
		}
	}
	return nil
}

func isLoopback(host string) bool {
	addr, err := netip.ParseAddr(host)
	return err == nil && addr.IsLoopback()
}

// externalFile stores the URLs of the external etcd after the first successful start with it.
func (ms *Membership) externalFile() string { return filepath.Join(ms.dir, "etcd.json") }

// checkStateLocation returns an error if --etcd contradicts where this node's state is.
func (ms *Membership) checkStateLocation() error {
	var urls []string
	text, err := os.ReadFile(ms.externalFile())
	if err == nil {
		err = json.Unmarshal(text, &urls)
	} else if errors.Is(err, fs.ErrNotExist) {
		err = nil
	}
	switch {
	case err != nil:
		return fmt.Errorf("read external etcd settings: %w", err)
	case !ms.cfg.external() && len(urls) > 0:
		return holdfast.Errorf(holdfast.ErrInvalid, "this node's cluster stores its state in an external etcd: use --etcd %s", strings.Join(urls, ","))
	case ms.cfg.external() && etcd.Exists(ms.cfg.EtcdDir()):
		return holdfast.Errorf(holdfast.ErrConflict, "--etcd: this node already stores the cluster state in %s: only a new cluster can use an external etcd", ms.cfg.EtcdDir())
	case ms.cfg.external() && !ms.creds.Member():
		return holdfast.Errorf(holdfast.ErrConflict, "--etcd: this node joined as a worker, without --etcd: remove it (holdfast node rm), then join again with --etcd")
	}
	return nil
}

// saveExternal records that the state is in the external etcd.
func (ms *Membership) saveExternal() error {
	text, err := json.Marshal(ms.cfg.Etcd.URLs)
	if err != nil {
		return fmt.Errorf("encode external etcd settings: %w", err)
	}
	return durable.Write(ms.externalFile(), text)
}

// openExternal opens the state in the external etcd. It retries while etcd is unreachable, and
// fails if etcd is unsuitable.
func (ms *Membership) openExternal(ctx context.Context) error {
	if _, err := cluster.ReadAuthority(ms.dir); errors.Is(err, holdfast.ErrNotFound) {
		err := ms.retry(ctx, "fetch the CA key from a member", func() error {
			_, err := ms.requestMembership(ctx)
			return err
		})
		if err != nil {
			return err
		}
	}
	cfg := ms.cfg.Etcd
	cfg.Log = ms.cfg.Log
	var client *etcd.Client
	var unfit error
	err := ms.retry(ctx, "reach the external etcd", func() (err error) {
		client, err = etcd.Dial(ctx, cfg)
		if errors.Is(err, holdfast.ErrInvalid) {
			unfit, err = err, nil
		}
		return err
	})
	if err = errors.Join(err, unfit); err != nil {
		return err
	}
	if err := ms.useEncrypted(client); err != nil {
		return err
	}
	if _, _, err := ms.kv.Range(ctx, ""); errors.Is(err, store.ErrUndecryptable) { // other errors are retried when the state is read
		client.Close()
		return holdfast.Errorf(holdfast.ErrConflict, "the etcd at %s has the state of another cluster, or of this one before a CA rotation: "+
			"join that cluster (--join, --token), or use a separate etcd: %w", strings.Join(cfg.URLs, ", "), err)
	}
	return nil
}

// checkNoOtherCluster returns an error if the external etcd holds another cluster's state.
func (ms *Membership) checkNoOtherCluster(snap *store.Snapshot, tx *store.Tx) error {
	tx.Serialize("founding") // two clusters may bootstrap in one etcd at the same time
	urls := strings.Join(ms.cfg.Etcd.URLs, ", ")
	if len(ms.savedMembers()) > 0 {
		return holdfast.Errorf(holdfast.ErrConflict, "the etcd at %s has no record of this node, which already belongs to a cluster: use the same --etcd as that cluster's members", urls)
	}
	for range snap.Principals.All(string(cluster.NodeKind) + "/") {
		return holdfast.Errorf(holdfast.ErrConflict, "the etcd at %s has the state of another cluster: join that cluster (--join, --token), or use a separate etcd", urls)
	}
	return nil
}
