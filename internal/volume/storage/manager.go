package storage

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/agent/subprocess"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/internal/sys/pidfd"
	"github.com/holdfast/holdfast/internal/volume"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

const (
	// unresponsiveAfter is how long the storage process may fail to respond before its primaries fail over.
	unresponsiveAfter = 8 * time.Second
	retryEvery        = 50 * time.Millisecond
	mountTimeout      = 30 * time.Second // for a replica that waits for its volume
)

// Child describes how the agent starts and replaces the storage process.
func (cfg Config) Child() subprocess.Child {
	return subprocess.Child{
		Name: "storage", Args: []string{"storage", "--data", cfg.DataDir, "--run", cfg.RunDir}, Version: cfg.Version, StartCmd: cfg.start,
		Client: subprocess.UnixClient(cfg.AdminSocket()), HandoverSocket: cfg.handoverSocket(), CgroupParent: cfg.CgroupParent,
		LogFile: filepath.Join(cfg.DataDir, "storage.log"), Log: cfg.Log,
	}
}

// start tells the kernel that writeback depends on the process. Under memory pressure, it then neither waits for itself nor is killed.
func (cfg Config) start(cmd *exec.Cmd) error {
	runtime.LockOSThread() // the child inherits the flag from this thread
	defer runtime.UnlockOSThread()
	unprotected := unix.Prctl(unix.PR_SET_IO_FLUSHER, 1, 0, 0, 0)
	defer unix.Prctl(unix.PR_SET_IO_FLUSHER, 0, 0, 0, 0) //nolint:errcheck // it fails only if setting it did
	if err := cmd.Start(); err != nil {
		return err
	}
	killable := os.WriteFile(fmt.Sprintf("/proc/%d/oom_score_adj", cmd.Process.Pid), []byte("-1000"), 0)
	if err := errors.Join(unprotected, killable); err != nil {
		cfg.Log.Warn("protect the storage process from memory pressure, which needs CAP_SYS_RESOURCE", "err", err)
	}
	return nil
}

// call posts in to the storage process, and decodes its response into out unless that is nil.
func (cfg Config) call(ctx context.Context, path string, in, out any) error {
	body, err := json.Marshal(in)
	if err != nil {
		return err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://storage"+path, bytes.NewReader(body))
	if err != nil {
		return err
	}
	resp, err := subprocess.UnixClient(cfg.AdminSocket()).Do(req)
	if err != nil {
		return fmt.Errorf("call the storage process: %w", err)
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		why, _ := io.ReadAll(io.LimitReader(resp.Body, 1<<10))
		return errors.New(string(bytes.TrimSpace(why)))
	}
	if out == nil {
		return nil
	}
	return json.NewDecoder(resp.Body).Decode(out)
}

// Manager is the agent's side of the node's replicated volumes.
type Manager struct {
	Config
	Node     string
	State    *store.Store
	Volumes  *volume.Store
	Kill     func(ctx context.Context, replica string) error
	HasLease func() bool

	status   atomic.Pointer[status] // nil until it is known
	mounters sync.Map               // *mounter by volume name
	order    chan struct{}          // wakes the loop that gives orders
	report   chan struct{}          // wakes the loop that writes reports
}

// Needed reports whether the node has a copy to keep.
func (m *Manager) Needed() bool { return len(m.ordersFrom(m.State.Snapshot()).Volumes) > 0 }

// Ensure starts the storage process if it is Needed, and stops it otherwise.
func (m *Manager) Ensure(ctx context.Context) (pid int, err error) {
	if m.Needed() {
		return m.Child().Ensure(ctx)
	}
	if _, pid, err = m.Child().Query(ctx); err != nil {
		return 0, nil //nolint:nilerr // it does not run
	}
	return 0, pidfd.Terminate(ctx, pid)
}

func (m *Manager) ordersFrom(snap *store.Snapshot) orders {
	o := orders{Volumes: map[string]*holdfast.ReplicatedVolume{}, Peers: map[string]peer{}}
	for _, rv := range snap.ReplicatedVolumes.All("") {
		if rv.Removed || rv.Member(m.Node) == nil {
			continue
		}
		o.Volumes[rv.ID] = rv
		for _, member := range rv.Members {
			if n, ok := snap.Nodes.Get(member.Node); ok && o.Peers[n.ID].Principal == nil && !snap.Removed(n.ID) {
				principal, _ := snap.Principals.Get("node/" + n.ID)
				o.Peers[n.ID] = peer{holdfast.Node{ID: n.ID, Address: n.Address, Port: n.Port}, principal}
			}
		}
	}
	return o
}

// Run manages the volumes until ctx is done, and returns its cause. They stay mounted.
func (m *Manager) Run(ctx context.Context) error {
	m.order, m.report = make(chan struct{}, 1), make(chan struct{}, 1)
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() (err error) {
		for snap := m.State.Snapshot(); err == nil; snap, err = m.State.Wait(ctx, snap.Revision) {
			signal(m.order)
		}
		return err
	})
	group.Go(func() error { return m.poll(ctx) })
	group.Go(func() error { return m.loop(ctx, "report on replicated volumes", m.report, m.writeReports) })
	earlier, _ := os.ReadDir(m.Volumes.MountPoint("")) // absent until the first mount
	for _, e := range earlier {
		m.startMounter(ctx, e.Name())
	}
	var sent orders
	group.Go(func() error {
		return m.loop(ctx, "give the storage process its orders", m.order, func(ctx context.Context) error {
			snap, st := m.State.Snapshot(), m.status.Load()
			m.directMounters(ctx, snap)
			signal(m.report)
			if next := m.ordersFrom(snap); st != nil && st.Copies != nil && (!st.Ordered || !reflect.DeepEqual(next, sent)) {
				if err := m.call(ctx, "/orders", next, nil); err != nil {
					return err
				}
				sent = next
			}
			return m.deleteCopies(snap, st)
		})
	})
	return group.Wait()
}

// loop calls do after each signal on wake, and repeats it after an error.
func (m *Manager) loop(ctx context.Context, what string, wake <-chan struct{}, do func(context.Context) error) error {
	var retry <-chan time.Time
	for {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-wake:
		case <-retry:
		}
		err := do(ctx)
		if err != nil && retry == nil && ctx.Err() == nil {
			m.Log.Warn(what, "err", err)
		}
		if retry = nil; err != nil {
			retry = time.After(5 * retryEvery)
		}
	}
}

// poll follows the status of the storage process. While none responds, the status has nil Copies.
func (m *Manager) poll(ctx context.Context) error {
	for last, failures := time.Now(), 0; ctx.Err() == nil; {
		snap, st := m.State.Snapshot(), new(status)
		switch err := m.call(ctx, "/status", nil, st); {
		case err == nil:
			last, failures = time.Now(), 0
			m.inspectImages(ctx, st)
		case !m.Needed():
			m.status.Store(new(status))
			signal(m.order)
			for err = nil; err == nil && !m.Needed(); {
				snap, err = m.State.Wait(ctx, snap.Revision)
			}
			m.status.Store(nil)
			last = time.Now()
			continue
		default:
			_ = pause.For(ctx, retryEvery) // the loop checks ctx
			// One failure may be due to a pause of the agent.
			if failures++; failures < 2 || time.Since(last) < unresponsiveAfter {
				continue
			}
			st = new(status)
		}
		m.status.Store(st)
		signal(m.order)
	}
	return context.Cause(ctx)
}

// deleteCopies deletes the closed copies that the cluster has given up. A copy that it has no record of stays.
func (m *Manager) deleteCopies(snap *store.Snapshot, st *status) (err error) {
	for _, rv := range snap.ReplicatedVolumes.All("") {
		if st != nil && st.Copies[rv.ID].ID == "" && (rv.Removed || rv.Open && rv.Member(m.Node) == nil && snap.CopyOn(rv, m.Node).ID != "") && m.hasCopy(rv) {
			err = errors.Join(err, m.Volumes.Discard(m.copyDir(rv)))
			signal(m.report)
		}
	}
	return err
}

func (m *Manager) hasCopy(rv *holdfast.ReplicatedVolume) bool {
	_, err := os.Stat(m.copyDir(rv))
	return err == nil
}

// maxReports limits the size of a transaction.
const maxReports = 32

func (m *Manager) writeReports(ctx context.Context) error {
	st := m.status.Load()
	if st == nil || m.State.Snapshot().ReplicatedVolumes.Len() == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	risk := sync.OnceValue(m.risk)
	changes := func(snap *store.Snapshot) (puts, deletes []*holdfast.VolumeCopy) {
		for _, rv := range snap.ReplicatedVolumes.All("") {
			was := snap.CopyOn(rv, m.Node)
			if rv.Removed || rv.Member(m.Node) == nil {
				if was.ID != "" && !m.hasCopy(rv) {
					deletes = append(deletes, &was)
				}
			} else if is := m.reportOn(rv, was, st, risk()); !reflect.DeepEqual(is, was) {
				puts = append(puts, &is)
			}
			if len(puts)+len(deletes) == maxReports { // the commit wakes this loop again
				break
			}
		}
		return puts, deletes
	}
	if puts, deletes := changes(m.State.Snapshot()); len(puts)+len(deletes) == 0 {
		return nil
	}
	return m.State.Update(ctx, func(snap *store.Snapshot, tx *store.Tx) error {
		puts, deletes := changes(snap)
		for _, c := range puts {
			tx.Put(c)
		}
		for _, c := range deletes {
			tx.Delete(c)
		}
		return nil
	})
}

func (m *Manager) reportOn(rv *holdfast.ReplicatedVolume, was holdfast.VolumeCopy, st *status, risk string) holdfast.VolumeCopy {
	c, known := st.Copies[rv.ID]
	switch {
	case st.Copies == nil && was.ID != "":
		was.State, was.Detail = holdfast.MemberUnresponsive, "the storage process does not respond"
		return was
	case !known:
		return was
	}
	if w, ok := m.mounters.Load(rv.Volume); ok {
		if r := w.(*mounter).result.Load(); r.id == rv.ID {
			c.Mount = r.VolumeMount
		}
	}
	c.Risk = risk
	return c.VolumeCopy
}

// risk returns why this node could not take a volume over, or "".
func (m *Manager) risk() string {
	for _, device := range []string{"/dev/fuse", "/dev/loop-control"} {
		if _, err := os.Stat(device); err != nil {
			return "the node has no " + device
		}
	}
	if m.Volumes.CheckRoom() != nil {
		return "its disk is almost full"
	}
	return ""
}

// Await waits until a replica on this node can acquire a volume: a replicated one is mounted, and another is not. It returns
// ErrUnavailable if that takes long.
func (m *Manager) Await(ctx context.Context, name string) error {
	for began := time.Now(); ; {
		var r result
		if w, ok := m.mounters.Load(name); ok {
			r = *w.(*mounter).result.Load()
		}
		if replicated := m.State.Snapshot().IsReplicated(name); replicated == m.Volumes.Linked(name) && (!replicated || r.Mounted) {
			return nil
		}
		if time.Since(began) > mountTimeout {
			return holdfast.Errorf(holdfast.ErrUnavailable, "volume %s is not mounted: see holdfast volume ls", name)
		}
		if err := pause.For(ctx, 5*time.Millisecond); err != nil {
			return err
		}
	}
}

// Sync writes out all mounted volumes, and unmounts them too if detach is set. It waits for 30 s at most, because a volume
// may have no standby left.
func (cfg Config) Sync(ctx context.Context, detach bool) {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	points, _ := filepath.Glob(filepath.Join(cfg.VolumeDir, volume.MountsDir, "*")) // the pattern is valid
	done := make(chan error, len(points))
	for _, point := range points {
		go func() {
			err := syncFS(point)
			if detach {
				err = errors.Join(err, unmount(point))
			}
			done <- err
		}()
	}
	for range points {
		select {
		case err := <-done:
			if err != nil {
				cfg.Log.Warn("write out a replicated volume", "err", err)
			}
		case <-ctx.Done():
			return
		}
	}
}
