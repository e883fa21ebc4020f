package e2e

import (
	"context"
	"flag"
	"fmt"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/test/netlab"
)

var seaweedFS = flag.String("seaweedfs", "", "the weed program; with it, the backup tests use S3 instead of a directory; `make db-restore`")

const s3Key, s3Secret = "holdfast", "not-a-real-secret"

// startS3 runs SeaweedFS with the bucket "backups" on the host's loopback interface, and returns its address.
func startS3(t *testing.T) string {
	t.Helper()
	args, address := []string{"server", "-s3", "-ip=127.0.0.1", "-dir=" + t.TempDir(), "-master.telemetry=false", "-master.volumeSizeLimitMB=256", "-s3.port.iceberg=0"}, ""
	for _, service := range []string{"master", "volume", "filer", "s3"} {
		for _, protocol := range []string{".grpc", ""} {
			l, err := net.Listen("tcp", "127.0.0.1:0")
			if err != nil {
				t.Fatal(err)
			}
			address = l.Addr().String()
			args = append(args, fmt.Sprintf("-%s.port%s=%d", service, protocol, l.Addr().(*net.TCPAddr).Port))
			l.Close()
		}
	}
	server := exec.CommandContext(t.Context(), *seaweedFS, args...)
	server.Env, server.SysProcAttr = []string{"AWS_ACCESS_KEY_ID=" + s3Key, "AWS_SECRET_ACCESS_KEY=" + s3Secret}, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := server.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { server.Wait() })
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
	dir, s3 string // the latter is "" for a directory
}

func newOffsite(t *testing.T) offsite {
	t.Helper()
	v := offsite{dir: t.TempDir()}
	if *seaweedFS != "" {
		v.s3 = startS3(t)
	}
	return v
}

func (v offsite) key() string { return filepath.Join(v.dir, "backup.key") }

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
		l := b.Listen(b.Address().String() + ":8333")
		t.Cleanup(func() { l.Close() })
		go http.Serve(l, &httputil.ReverseProxy{Rewrite: func(r *httputil.ProxyRequest) {
			r.SetURL(&url.URL{Scheme: "http", Host: v.s3})
			r.Out.Host = r.In.Host // it is signed
		}})
		if err := os.WriteFile(filepath.Join(b.dir, "s3"), []byte("AWS_ACCESS_KEY_ID="+s3Key+"\nAWS_SECRET_ACCESS_KEY="+s3Secret), 0o600); err != nil {
			t.Fatal(err)
		}
		to, b.keys, b.sections = "to: 's3://backups/bank?endpoint=http://"+l.Addr().String()+"', credentials: s3", "\n    secrets: [s3]", "secrets: {s3: {file: ./s3}}"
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
	restored := b.run("db", "restore", "--key", v.key(), "--time", before.Format(time.RFC3339Nano))
	b.volume = "{name: " + regexp.MustCompile(`volume (\S+)`).FindStringSubmatch(restored)[1] + "}"
	b.describe(b.keys)
	b.run("up")
	b.protected(b.Node, 2)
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
