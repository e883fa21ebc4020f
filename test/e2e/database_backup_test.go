package e2e

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"net/http"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"filippo.io/age"
	"github.com/klauspost/compress/zstd"
	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"

	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/hub"
	"github.com/holdfast/holdfast/test/netlab"
	"github.com/holdfast/holdfast/test/testenv"
)

var seaweedFS = flag.String("seaweedfs", "", "the weed program; with it, the backup tests use S3 instead of a directory; `make run SUITE=db-restore`")

const s3Key, s3Secret = "holdfast", "not-a-real-secret"

// startS3 runs SeaweedFS with the bucket "backups" on the host's loopback interface, and returns its address.
func startS3(t *testing.T) string {
	t.Helper()
	args, address := []string{"server", "-s3", "-ip=127.0.0.1", "-dir=" + t.TempDir(), "-master.telemetry=false", "-master.volumeSizeLimitMB=256", "-s3.port.iceberg=0"}, ""
	for _, service := range []string{"master", "volume", "filer", "s3"} {
		for _, protocol := range []string{".grpc", ""} {
			port := testenv.Port(t)
			address = fmt.Sprint("127.0.0.1:", port)
			args = append(args, fmt.Sprintf("-%s.port%s=%d", service, protocol, port))
		}
	}
	server := exec.CommandContext(t.Context(), *seaweedFS, args...)
	server.Env, server.SysProcAttr = []string{"AWS_ACCESS_KEY_ID=" + s3Key, "AWS_SECRET_ACCESS_KEY=" + s3Secret}, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	started, exited := make(chan error), make(chan error)
	go func() {
		runtime.LockOSThread() // the signal is sent when this thread ends
		started <- server.Start()
		exited <- server.Wait()
	}()
	if err := <-started; err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { <-exited })
	client, err := minio.New(address, &minio.Options{Creds: credentials.NewStaticV4(s3Key, s3Secret, ""), MaxRetries: 1})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	for err := client.MakeBucket(ctx, "backups", minio.MakeBucketOptions{}); err != nil; err = client.MakeBucket(ctx, "backups", minio.MakeBucketOptions{}) {
		if time.Sleep(200 * time.Millisecond); ctx.Err() != nil {
			t.Fatalf("SeaweedFS does not start: %v", err)
		}
	}
	return address
}

// offsite is a backup destination that outlives clusters.
type offsite struct {
	dir, s3 string       // the latter is "" for a directory
	down    *atomic.Bool // S3 responds with errors
}

func newOffsite(t *testing.T) offsite {
	t.Helper()
	v := offsite{dir: t.TempDir(), down: new(atomic.Bool)}
	if *seaweedFS != "" {
		v.s3 = startS3(t)
	}
	return v
}

func (v offsite) key() string { return filepath.Join(v.dir, "backup.key") }

// serveS3 makes the S3 server reachable at n's address, and returns the bucket's URL and the path of a credentials file.
func (v offsite) serveS3(n *netlab.Node) (bucket, credentials string) {
	l := n.Listen(n.Address().String() + ":8333")
	proxy := &httputil.ReverseProxy{Rewrite: func(r *httputil.ProxyRequest) {
		r.SetURL(&url.URL{Scheme: "http", Host: v.s3})
		r.Out.Host = r.In.Host // it is signed
	}}
	go http.Serve(l, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if v.down.Load() {
			http.Error(w, "outage", http.StatusServiceUnavailable)
			return
		}
		proxy.ServeHTTP(w, r)
	}))
	credentials = filepath.Join(v.dir, "s3")
	if err := os.WriteFile(credentials, []byte("AWS_ACCESS_KEY_ID="+s3Key+"\nAWS_SECRET_ACCESS_KEY="+s3Secret), 0o600); err != nil {
		n.T.Fatal(err)
	}
	return "s3://backups/bank?endpoint=http://" + l.Addr().String(), credentials
}

// deploy deploys the bank on new nodes, with backups to v.
func (v offsite) deploy(t *testing.T, s *netlab.Segment) *bank {
	t.Helper()
	b := newBank(t, s, engineOf(t, holdfast.DatabaseEngine(*engineName)))
	recipient, to := strings.TrimSpace(b.run("db", "key", v.key())), "to: /backups"
	if v.s3 == "" {
		if err := os.MkdirAll(filepath.Join(v.dir, "backups"), 0o755); err != nil {
			t.Fatal(err)
		}
		b.mounts += ", {type: bind, source: " + v.dir + "/backups, target: /backups, x-holdfast: {shared: true}}"
	} else {
		bucket, credentials := v.serveS3(b.Node)
		to, b.keys, b.sections = "to: '"+bucket+"', credentials: s3", "\n    secrets: [s3]", "secrets: {s3: {file: "+credentials+"}}"
	}
	b.keys = fmt.Sprintf("x-holdfast: {database: {engine: %s, backup: {%s, recipient: %s, keep: 2}}}\n    deploy: {replicas: 3}", b.name, to, recipient) + b.keys
	b.describe(b.keys)
	b.run("up")
	return b
}

// A table is dropped after a failover, and then all nodes are destroyed. A new cluster restores the moment before the drop:
// PostgreSQL from a backup before the failover and its log, and the others from a backup.
func TestDatabaseRestore(t *testing.T) {
	v := newOffsite(t)
	var before time.Time
	var commits []commit
	if !t.Run("the first cluster", func(t *testing.T) {
		b := v.deploy(t, three(t))
		w := b.startTellers(1, 20*time.Millisecond)
		w.awaitCommits("at first")
		b.run("db", "backup")
		b.run("db", "backup")
		primary, _ := b.protected(b.Node, 2)
		w.during("a crash of the primary", func() {
			b.signalServer(primary, "KILL")
			b.Eventually(time.Minute, "a standby is promoted", func() error {
				if db := b.service("db").Database; db.Timeline == 1 || !db.Open {
					return fmt.Errorf("it is %s on timeline %d", db.Phase, db.Timeline)
				}
				return nil
			})
		})
		w.stop()
		if b.name != holdfast.Postgres {
			b.run("db", "backup")
		}
		before, commits = time.Now(), w.acknowledged()
		b.query("db", "DROP TABLE ledger")
		b.run("db", "restore", "--key", v.key()) // this also archives the log
		listed := b.run("db", "backups")
		if t.Log(listed, b.run("db", "status")); strings.Count(listed, "(current)") != 2 {
			t.Errorf("keep is 2")
		}
	}) {
		return
	}

	b := v.deploy(t, three(t))
	b.run("db", "backup")
	b.run("db", "key", "other.key")
	for want, flags := range map[string][]string{
		"2 generations":  {"--key", v.key()},
		"no such backup": {"--key", v.key(), "--time", "24h"},
		"identit":        {"--key", "other.key", "--time", before.Format(time.RFC3339Nano)},
	} {
		if r := b.Try(b.dir, append([]string{"db", "restore"}, flags...)...); r.Code == 0 || !strings.Contains(r.Err, want) {
			t.Errorf("db restore %s: exit %d, want %q: %s", flags, r.Code, want, r.Err)
		}
	}
	b.switchToRestored(b.run("db", "restore", "--key", v.key(), "--time", before.Format(time.RFC3339Nano)))
	w := &tellers{bank: b, commits: commits}
	w.mustAudit(b.Node)
	b.run("db", "switchover") // the standbys are unaffected by the restore's recovery settings
	b.protected(b.Node, 2)
	w.mustAudit(b.Node)
	if volumes := b.run("volume", "ls"); !strings.Contains(volumes, "bank_data") {
		t.Errorf("the replaced data is gone:\n%s", volumes)
	}
	t.Logf("all %d transactions before the drop were restored", len(commits))
}

// While S3 is down, the database commits and the failure is reported. Afterwards, backups resume.
func TestDatabaseRestoreAfterAnS3Outage(t *testing.T) {
	if *seaweedFS == "" {
		t.Skip("it needs an S3 server: make run SUITE=db-restore")
	}
	v := newOffsite(t)
	b := v.deploy(t, three(t))
	w := b.startTellers(1, 20*time.Millisecond)
	b.run("db", "backup")
	v.down.Store(true)
	w.during("an outage", func() {
		if r := b.Try(b.dir, "db", "backup"); r.Code == 0 {
			t.Errorf("a backup succeeds: %s", r.Out)
		}
		b.Eventually(3*time.Minute, "the failure is reported", func() error {
			if status := b.run("db", "status"); !strings.Contains(status, "backups fail") || !strings.Contains(b.run("events"), string(holdfast.DatabaseBackupFailed)) {
				return errors.New(status)
			}
			return nil
		})
	})
	v.down.Store(false)
	if w.stop(); b.name != holdfast.Postgres { // PostgreSQL has retained its log
		b.run("db", "backup")
	}
	b.switchToRestored(b.run("db", "restore", "--key", v.key()))
	w.mustAudit(b.Node)
}

// switchToRestored deploys db on the volume that the output of db restore names.
func (b *bank) switchToRestored(output string) {
	b.volume = "{name: " + regexp.MustCompile(`volume (\S+)`).FindStringSubmatch(output)[1] + "}"
	b.describe(b.keys)
	b.run("up")
	b.protected(b.Node, 2)
}

// Cluster backups and volume snapshots go to the same kind of destination, and can be restored from it.
func TestDatabaseRestoreOfClusterAndVolumeFromS3(t *testing.T) {
	if *seaweedFS == "" {
		t.Skip("it needs an S3 server: make run SUITE=db-restore")
	}
	v, s := newOffsite(t), netlab.Cluster(t, 2)
	old, fresh := s.Nodes[0], s.Nodes[1]
	bucket, secret := v.serveS3(fresh)
	key, err := age.GenerateX25519Identity()
	if err != nil {
		t.Fatal(err)
	}
	old.StartAgent("--backup-to", bucket, "--backup-credentials", secret, "--backup-recipient", key.Recipient().String())
	old.Holdfast(old.Dir, "image", "import", hubImages(t, hub.SaveServers))
	deploy(t, old, `name: notes
services:
  writer: {image: "redis:8", command: [sh, -c, echo kept >/data/note; exec sleep inf], init: true, volumes: ["data:/data"]}
volumes:
  data: {x-holdfast: {snapshots: {every: 1h, upload: true}}}
`)
	client, err := minio.New(v.s3, &minio.Options{Creds: credentials.NewStaticV4(s3Key, s3Secret, "")})
	if err != nil {
		t.Fatal(err)
	}
	download := func(prefix string) (data []byte) {
		old.Eventually(3*time.Minute, "there is an object below "+prefix, func() error {
			for o := range client.ListObjectsIter(t.Context(), "backups", minio.ListObjectsOptions{Prefix: "bank/" + prefix, Recursive: true}) {
				object, err := client.GetObject(t.Context(), "backups", o.Key, minio.GetObjectOptions{})
				if err == nil {
					data, err = io.ReadAll(object)
				}
				return err
			}
			return errors.New("none")
		})
		return data
	}
	state, snapshot := download("cluster/"), download("volumes/notes_data/")
	old.PowerOff()

	decrypted, err := age.Decrypt(bytes.NewReader(snapshot), key)
	if err != nil {
		t.Fatal(err)
	}
	archive, _ := zstd.NewReader(decrypted)
	defer archive.Close()
	if files, err := io.ReadAll(archive); err != nil || !bytes.Contains(files, []byte("kept\n")) {
		t.Errorf("the snapshot lacks the file: %v", err)
	}
	if err := errors.Join(os.WriteFile(v.key(), []byte(key.String()), 0o600), os.WriteFile(filepath.Join(v.dir, "cluster.age"), state, 0o600)); err != nil {
		t.Fatal(err)
	}
	fresh.StartAgent()
	t.Log(fresh.Holdfast(v.dir, "cluster", "restore", "cluster.age", "--key", v.key()))
}
