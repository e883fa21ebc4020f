package daemon

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net/http"
	"net/http/httptrace"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/container/native"
	"github.com/holdfast/holdfast/internal/container/supervisor"
	"github.com/holdfast/holdfast/internal/sys/logfile"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/internal/sys/pidfd"
)

// Child is a process that outlives the agent, which keeps it running and of this build.
type Child struct {
	Name           string       // "gateway": the command that it is, too
	Client         *http.Client // of its socket, where GET /version answers "BUILD PID"
	LogFile        string       // the file of its log
	Args           []string
	CgroupParent   string // the parent of its cgroup: what ends all of the agent's must not end it
	HandoverSocket string // the socket where one of another build waits for the next; not there: it is too old to, and ended first
	Log            *slog.Logger
	StartCmd       func(*exec.Cmd) error // starts it; nil: as root
}

func (d *process) gatewayChild() Child {
	return Child{
		Name: "gateway", Client: d.gateway, LogFile: d.cfg.logFile(), Args: d.cfg.args(), Log: d.cfg.Log,
		CgroupParent: d.cfg.CgroupParent, HandoverSocket: d.cfg.Home().handover(), StartCmd: d.cfg.startGateway,
	}
}

const (
	checkEvery = time.Second // how often the node's other processes are asked whether they are there
	startEvery = time.Second // the least between two starts of one that dies at once

	maxTimeouts = 3           // how many times in a row a process may not answer, for 5 s each, before it is ended
	startWithin = time.Minute // until another one answers in its place: then the agent goes on without
)

var errLate = fmt.Errorf("it does not answer %s after its start", startWithin)

// Watchdog calls ensure again and again, and as soon as the process died, so that it is soon there again.
type Watchdog struct {
	name   string
	ensure func(context.Context) (pid int, err error) // 0: none is to run
	every  time.Duration
	tried  chan struct{} // closed after the first time, whatever came of it
	log    *slog.Logger
	// Review is told what came of each try, instead of the log; may be nil.
	Review func(context.Context, error)
}

func NewWatchdog(what string, ensure func(context.Context) (pid int, err error), log *slog.Logger) *Watchdog {
	return &Watchdog{name: what, ensure: ensure, every: checkEvery, tried: make(chan struct{}), log: log}
}

// Run returns ctx's cause when ctx has ended.
func (k *Watchdog) Run(ctx context.Context) error {
	ticker := time.NewTicker(k.every)
	defer ticker.Stop()
	var kept exitWatch
	failing := false
	for first := true; ; first = false {
		pid, err := k.ensure(ctx)
		switch {
		case ctx.Err() != nil:
		case k.Review != nil:
			k.Review(ctx, err)
		case err != nil && !failing:
			k.log.Error("keep process running", "process", k.name, "err", err)
		}
		failing = err != nil
		if first {
			close(k.tried)
		}
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-kept.exited(ctx, pid):
			pause.For(ctx, startEvery-time.Since(kept.since)) //nolint:errcheck // the loop asks ctx
		case <-ticker.C:
		}
	}
}

// exitWatch is the process that a keeper keeps.
type exitWatch struct {
	pid    int
	since  time.Time
	ended  chan struct{}
	cancel context.CancelFunc // ends the watch; nil when there is none
}

// exited returns a channel that is closed when the process has ended. It is nil when that is not seen.
func (w *exitWatch) exited(ctx context.Context, pid int) <-chan struct{} {
	if pid == w.pid {
		return w.ended
	}
	if w.cancel != nil {
		w.cancel()
	}
	*w = exitWatch{pid: pid, since: time.Now()}
	if pid == 0 {
		return nil
	}
	ended := make(chan struct{})
	p, err := pidfd.Open(pid)
	if errors.Is(err, os.ErrProcessDone) { // since it answered
		close(ended)
		return ended
	}
	if err != nil {
		return nil // the next look finds it gone
	}
	ctx, w.cancel = context.WithCancel(ctx)
	w.ended = ended
	go func() {
		defer p.Close()
		if p.Wait(ctx) == nil {
			close(ended)
		}
	}()
	return ended
}

// stopIdle ends the gateway and the supervisor, and takes the node's network back: an agent that ends on a node where
// nothing runs leaves nothing behind but its data.
func (d *process) stopIdle(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, 15*time.Second)
	defer cancel()
	var ending sync.WaitGroup // at once: each may take most of the time
	for _, c := range []Child{d.gatewayChild(), d.sessionChild()} {
		ending.Go(func() {
			_, pid, err := c.Query(ctx)
			switch {
			case err == nil:
				d.stopProcess(ctx, c.Name, pid)
			case !errors.Is(err, unix.ECONNREFUSED) && !errors.Is(err, unix.ENOENT): // then none is there
				d.cfg.Log.Warn("end process", "process", c.Name, "err", err)
			}
		})
	}
	ending.Wait()
	parked, err := d.runtime.List(ctx)
	for _, box := range parked {
		err = errors.Join(err, d.runtime.Remove(ctx, box.ID))
	}
	if err != nil {
		d.cfg.Log.Warn("remove parked sandboxes", "err", err)
	}
	if pid, err := d.runtime.PID(ctx); err == nil {
		d.stopProcess(ctx, "supervisor", pid)
	}
	if err := d.network.Remove(); err != nil {
		d.cfg.Log.Warn("take the node's network back", "err", err)
	}
	if err := RemoveCgroups(d.cfg.CgroupParent); err != nil {
		d.cfg.Log.Warn("remove cgroups", "err", err)
	}
}

// RemoveCgroups removes the cgroup parent with all below it, in each hierarchy. What still holds processes, which are
// not ours, stays.
func RemoveCgroups(parent string) error {
	roots, err := filepath.Glob("/sys/fs/cgroup/*" + parent)
	if err != nil {
		return fmt.Errorf("find cgroups: %w", err)
	}
	var errs []error
	for _, root := range append(roots, "/sys/fs/cgroup"+parent) {
		var dirs []string
		_ = filepath.WalkDir(root, func(path string, e fs.DirEntry, err error) error {
			if err == nil && e.IsDir() {
				dirs = append(dirs, path)
			}
			return nil
		})
		for _, dir := range slices.Backward(dirs) {
			if err := unix.Rmdir(dir); err != nil && !errors.Is(err, unix.ENOENT) {
				errs = append(errs, fmt.Errorf("remove %s: %w", dir, err))
			}
		}
	}
	return errors.Join(errs...)
}

// stopProcess asks a process to end and waits until it has.
func (d *process) stopProcess(ctx context.Context, what string, pid int) {
	if err := pidfd.End(ctx, pid); err != nil {
		d.cfg.Log.Warn("end process", "process", what, "pid", pid, "err", err)
	}
}

// ensureSupervisor starts a supervisor when none answers.
func (d *process) ensureSupervisor(ctx context.Context) (pid int, err error) {
	client, err := supervisor.EnsureRunning(ctx, d.cfg.supervisor())
	if err != nil {
		return 0, err
	}
	pid, err = client.PID(ctx)
	return pid, errors.Join(err, client.Close())
}

func (cfg Config) supervisor() supervisor.Config {
	return supervisor.Config{Runtime: native.Config{
		Dir: cfg.dir("containers"), RunDir: filepath.Join(cfg.RunDir, "containers"), CgroupParent: cfg.CgroupParent, Log: cfg.Log,
	}}
}

// Ensure starts the process when none answers, and a new one in the place of one that hangs or is of another build.
func (k Child) Ensure(ctx context.Context) (pid int, err error) {
	version, pid, err := k.Query(ctx)
	for range maxTimeouts - 1 {
		if !hangs(pid, err) {
			break
		}
		version, pid, err = k.Query(ctx)
	}
	if err == nil && version == Version {
		return pid, nil
	}
	ctx, cancel := context.WithTimeoutCause(ctx, startWithin, errLate)
	defer cancel()
	switch {
	case ctx.Err() != nil:
		return 0, context.Cause(ctx)
	case hangs(pid, err): // so it would hand over nothing
		k.Log.Error("end the process, which does not answer", "process", k.Name, "pid", pid)
		if err := pidfd.Kill(ctx, pid); err != nil {
			return 0, fmt.Errorf("end hung %s: %w", k.Name, err)
		}
	case err == nil:
		k.Log.Info("replace the process of another build", "process", k.Name, "pid", pid, "build", version)
		if _, err := os.Stat(k.HandoverSocket); err == nil {
			return k.start(ctx, true)
		}
		if err := pidfd.End(ctx, pid); err != nil {
			return 0, fmt.Errorf("end old %s: %w", k.Name, err)
		}
	}
	return k.start(ctx, false)
}

// hangs reports whether ask found a process that took the question and did not answer in time.
func hangs(pid int, err error) bool { return pid != 0 && errors.Is(err, context.DeadlineExceeded) }

// Query returns the build and the ID of the process that answers; with an error the ID of one that was there to ask, or 0.
func (k Child) Query(ctx context.Context) (version string, pid int, err error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://child/version", nil)
	if err != nil {
		return "", 0, fmt.Errorf("make request: %w", err)
	}
	req = req.WithContext(httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{GotConn: func(c httptrace.GotConnInfo) {
		if peer, err := pidfd.Peer(c.Conn); err == nil { // the kernel's word: it may be told to end
			pid = int(peer.Pid)
		}
	}}))
	resp, err := k.Client.Do(req)
	if err != nil {
		return "", pid, fmt.Errorf("ask %s: %w", k.Name, err)
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(io.LimitReader(resp.Body, 256))
	if err != nil {
		return "", pid, fmt.Errorf("ask %s: %w", k.Name, err)
	}
	if pid == 0 {
		return "", 0, fmt.Errorf("ask %s: the kernel does not say which process answers", k.Name)
	}
	version, _, _ = strings.Cut(strings.TrimSpace(string(text)), " ")
	return version, pid, nil
}

// start runs the process detached: it must outlive this one. It returns when the new one answers or ended. One that does not
// answer yet when ctx ends is ended, unless it is an heir and was given less than its time: that may have its clients' connections already.
func (k Child) start(ctx context.Context, heir bool) (pid int, err error) {
	cmd := exec.Command("/proc/self/exe", k.Args...)
	release, err := logfile.Attach(cmd, k.LogFile)
	if err != nil {
		return 0, err
	}
	defer release()
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	begin := cmd.Start
	if k.StartCmd != nil {
		begin = func() error { return k.StartCmd(cmd) }
	}
	if err := begin(); err != nil {
		return 0, fmt.Errorf("start %s: %w", k.Name, err)
	}
	if err := native.EnterCgroup(k.CgroupParent, k.Name, cmd.Process.Pid); err != nil {
		k.Log.Warn("a cgroup of its own", "process", k.Name, "err", err)
	}
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()
	for wait := time.Millisecond; ; wait = min(2*wait, 100*time.Millisecond) {
		if version, pid, err := k.Query(ctx); err == nil && version == Version {
			return pid, nil
		}
		select {
		case err := <-ended:
			return 0, fmt.Errorf("it ended at its start (%w): %s", err, strings.TrimPrefix(lastLineOf(k.LogFile), "holdfast: "))
		case <-ctx.Done():
			if !heir || errors.Is(context.Cause(ctx), errLate) { // stopIdle would not find it
				_ = cmd.Process.Kill()
				<-ended
			}
			return 0, context.Cause(ctx)
		case <-time.After(wait):
		}
	}
}

func (cfg Config) args() []string {
	home := cfg.Home() // it is there already: this tells people whose gateway it is
	args := []string{
		"gateway", "--data", home.data, "--run", home.run, "--http", cfg.HTTP, "--hold", cfg.HoldFor.String(),
		"--client-connections", strconv.Itoa(cfg.ClientConns),
	}
	args = append(args, cfg.tlsArgs()...)
	if cfg.OTLPEndpoint != "off" {
		args = append(args, "--trace-sample", strconv.FormatFloat(cfg.TraceSample, 'g', -1, 64))
	}
	args = append(args, "--otlp-endpoint", cfg.OTLPEndpoint) // also off: it goes before the environment
	if cfg.AccessLog {
		args = append(args, "--access-log")
	}
	for _, prefix := range cfg.Proxies {
		args = append(args, "--proxy-protocol", prefix.String())
	}
	for _, resolver := range cfg.Resolvers {
		args = append(args, "--dns", resolver.String())
	}
	return args
}

func lastLineOf(path string) string {
	text, err := os.ReadFile(path)
	if err != nil {
		return err.Error()
	}
	lines := strings.Split(strings.TrimSpace(string(text)), "\n")
	return lines[len(lines)-1]
}
