// Package etcd is the durable store engine. Engine is an embedded etcd member that syncs writes to
// disk before it acknowledges them. It has no listener of its own: peer requests arrive through an
// HTTP handler. Client uses an external etcd instead.
//
// May import store, sys, package holdfast and libraries.
package etcd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/config"
	"go.etcd.io/etcd/server/v3/etcdserver"
	"go.etcd.io/etcd/server/v3/etcdserver/api/etcdhttp"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3client"
	"go.etcd.io/etcd/server/v3/features"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.uber.org/zap"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/pause"
)

// Config configures an embedded member.
type Config struct {
	// Dir holds the member's files. It is created with mode 0700 if missing.
	Dir string
	// Name of the member. Default: "holdfast". It must not change between starts.
	Name string
	// Peers makes the member reachable by other members. If nil, the member is standalone and no
	// others can join it.
	Peers *Peers
	// Booted is called before Start waits for a quorum. Until there is one, only Local, Snapshot
	// and Members work.
	Booted func(*Engine)
	// Log gets etcd's warnings and errors. Default: none.
	Log *slog.Logger

	quota int64 // default: quotaBytes
}

// Limits that keep a member small. WAL segments are preallocated, so a full disk cannot tear an
// acknowledged write.
const (
	segmentBytes     = 8 << 20  // of the write-ahead log
	requestBytes     = 8 << 20  // largest commit
	quotaBytes       = 2 << 30  // largest database
	raftEntries      = 1000     // kept in memory before a snapshot
	raftCatchUp      = 500      // kept in memory after it
	compactEvery     = 4000     // revisions
	historyRevisions = 1000     // how far in the past a watch may start
	compactBytes     = 32 << 20 // of values written
	startTimeout     = time.Minute
)

// standaloneURL is the placeholder peer URL of a standalone member.
const standaloneURL = "http://127.0.0.1:2380"

// Engine is a running member. It implements store.KV.
type Engine struct {
	kv
	server *etcdserver.EtcdServer
	disk   *disk
	fault  *fault
	terms  terms

	name string
}

var segmentOnce sync.Once

func setSegmentSize() { wal.SegmentSizeBytes = segmentBytes }

// Start starts the member and returns once it can commit. It fails with ErrConflict if a member
// already runs in Dir. ctx applies only to startup; the member runs until Close.
func Start(ctx context.Context, cfg Config) (*Engine, error) {
	if cfg.Name == "" {
		cfg.Name = "holdfast"
	}
	if cfg.Log == nil {
		cfg.Log = slog.New(slog.DiscardHandler)
	}
	segmentOnce.Do(setSegmentSize)
	if cfg.Peers == nil { // a member with peers waits indefinitely for a quorum
		limited, cancel := context.WithTimeout(ctx, startTimeout)
		defer cancel()
		ctx = limited
	}
	e, err := start(ctx, cfg)
	if err != nil {
		return nil, fmt.Errorf("start state store in %s: %w", cfg.Dir, err)
	}
	return e, nil
}

func start(ctx context.Context, cfg Config) (*Engine, error) {
	if err := os.MkdirAll(cfg.Dir, 0o700); err != nil {
		return nil, err
	}
	disk := newDisk(cfg.Dir)
	if err := disk.check(); err != nil && !Exists(cfg.Dir) { // an existing member has allocated what it needs to start
		return nil, err
	}
	unlock, err := lockDir(cfg.Dir)
	if err != nil {
		return nil, err
	}
	if err := checkWAL(filepath.Join(cfg.Dir, "etcd")); err != nil {
		unlock()
		return nil, err
	}
	disk.keepSpareSegment()
	fault := newFault(cfg.Log)
	config, err := serverConfig(cfg, fault.logger())
	if err != nil {
		unlock()
		return nil, err
	}
	server, err := boot(config, fault)
	if err != nil {
		unlock()
		return nil, err
	}
	e := &Engine{server: server, disk: disk, fault: fault, name: cfg.Name}
	e.client, e.begin, e.broken, e.cause = v3client.New(server), e.beginWrite, fault.happened, fault.err
	e.closing, e.close = context.WithCancel(context.Background())
	e.terms.current = newTerm(server.LeaderChangedNotify())
	disk.unlock = unlock
	if cfg.Peers != nil && cfg.Peers.Serve != nil {
		cfg.Peers.Serve(e.guard(etcdhttp.NewPeerHandler(fault.logger(), server)))
	}
	go e.noticeRemoval()
	go e.followTerms()
	if cfg.Booted != nil {
		cfg.Booted(e)
	}
	if err := e.ready(ctx); err != nil {
		return nil, errors.Join(err, e.Close())
	}
	e.spawn(func() { e.maintain(cfg.Log) })
	return e, nil
}

// boot creates the server on its own goroutine, so that a fatal error ends that goroutine instead
// of the process. It cannot be canceled: an abandoned server would keep the database locked, and the next
// start in this process would wait forever.
func boot(cfg config.ServerConfig, fault *fault) (*etcdserver.EtcdServer, error) {
	type result struct {
		server *etcdserver.EtcdServer
		err    error
	}
	done := make(chan result, 1)
	go func() {
		server, err := etcdserver.NewServer(cfg)
		if err == nil {
			server.Start()
		}
		done <- result{server, err}
	}()
	select {
	case r := <-done:
		return r.server, r.err
	case <-fault.happened:
		return nil, fault.err()
	}
}

// ready waits until the cluster has a leader and the member has applied the whole log.
func (e *Engine) ready(ctx context.Context) error {
	select {
	case <-e.server.ReadyNotify():
	case <-e.fault.happened:
		return e.fault.err()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	revision, err := readRevision(ctx, e.client)
	if err != nil {
		return fmt.Errorf("read revision: %w", err)
	}
	e.compacted.Store(max(0, revision-compactEvery))
	return nil
}

// readRevision returns the current revision. It repeats a read that an election interrupts, which is
// common while members restart.
func readRevision(ctx context.Context, kv clientv3.KV) (int64, error) {
	for {
		resp, err := kv.Get(ctx, "\x00")
		if err == nil {
			return resp.Header.Revision, nil
		}
		if !errors.Is(err, rpctypes.ErrLeaderChanged) && !errors.Is(err, rpctypes.ErrNoLeader) && !errors.Is(err, rpctypes.ErrTimeout) {
			return 0, err
		}
		if err := pause.For(ctx, 50*time.Millisecond); err != nil {
			return 0, err
		}
	}
}

func serverConfig(cfg Config, log *zap.Logger) (config.ServerConfig, error) {
	net, err := cfg.Peers.resolve(cfg.Name)
	if err != nil {
		return config.ServerConfig{}, err
	}
	return config.ServerConfig{
		Name:                cfg.Name,
		DataDir:             filepath.Join(cfg.Dir, "etcd"),
		PeerURLs:            net.own,
		ClientURLs:          net.own,
		InitialPeerURLsMap:  net.all,
		InitialClusterToken: net.token,
		NewCluster:          !net.joins,
		PeerTLSInfo:         net.tls,

		SnapshotCount:          raftEntries,
		SnapshotCatchUpEntries: raftCatchUp,
		MaxSnapFiles:           2,
		MaxWALFiles:            2,
		QuotaBackendBytes:      cmp.Or(cfg.quota, quotaBytes),
		BackendBatchInterval:   time.Second, // for the database file; the WAL is synced immediately
		BackendBatchLimit:      2000,
		MaxTxnOps:              1 << 16,
		MaxRequestBytes:        requestBytes,

		// Each tick wakes the process, so long ticks keep an idle node idle. A dead leader is
		// replaced after one to two election timeouts.
		TickMs:                     100,
		ElectionTicks:              7,
		InitialElectionTickAdvance: true,
		PreVote:                    true,
		StrictReconfigCheck:        true,

		WarningApplyDuration:        time.Second,
		WarningUnaryRequestDuration: time.Second,
		DowngradeCheckTime:          time.Hour,
		CompactHashCheckTime:        time.Hour,
		BcryptCost:                  10,
		MaxLearners:                 2,
		Metrics:                     "basic",
		V2Deprecation:               config.V2DeprDefault,
		ServerFeatureGate:           features.NewDefaultServerFeatureGate(cfg.Name, log),
		Logger:                      log,
	}, nil
}

// Failed is closed when the member has stopped because its files cannot be read or written. Only a
// new process can reopen them.
func (e *Engine) Failed() <-chan struct{} { return e.fault.happened }

// Err returns the reason Failed was closed.
func (e *Engine) Err() error { return e.fault.err() }

// Close implements store.KV. It stops the member. Acknowledged writes are already on disk.
func (e *Engine) Close() error {
	if e.stop() {
		return nil
	}
	e.work.Wait()
	select {
	case <-e.fault.happened:
		if errors.Is(e.fault.err(), ErrRemoved) {
			break
		}
		return nil // its goroutines hold locks that are never released
	default:
	}
	err := e.client.Close()
	if errors.Is(err, context.Canceled) {
		err = nil
	}
	e.server.HardStop()
	e.disk.keepSpareSegment()
	e.disk.unlock()
	return err
}

var _ store.KV = (*Engine)(nil)
