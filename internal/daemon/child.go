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

// child is a process that outlives the agent, which keeps it running and of this build.
type child struct {
	what     string       // "gateway": the command that it is, too
	client   *http.Client // of its socket, where GET /version answers "BUILD PID"
	logs     string       // the file of its log
	args     []string
	cgroups  string // the parent of its cgroup: what ends all of the agent's must not end it
	handover string // the socket where one of another build waits for the next; not there: it is too old to, and ended first
	log      *slog.Logger
	begin    func(*exec.Cmd) error // starts it; nil: as root
}

func (d *process) gatewayChild() child {
	return child{
		what: "gateway", client: d.gateway, logs: d.cfg.gatewayLog(), args: d.cfg.gatewayArgs(), log: d.cfg.Log,
		cgroups: d.cfg.CgroupParent, handover: d.cfg.gatewayHome().handover(), begin: d.cfg.startGateway,
	}
}

const (
	keepEvery  = time.Second // how often the node's other processes are asked whether they are there
	startEvery = time.Second // the least between two starts of one that dies at once

	patience    = 3           // how many times in a row a process may not answer, for 5 s each, before it is ended
	startWithin = time.Minute // until another one answers in its place: then the agent goes on without
)

var errLate = fmt.Errorf("it does not answer %s after its start", startWithin)

// keeper calls ensure again and again, and as soon as the process died, so that it is soon there again.
type keeper struct {
	what   string
	ensure func(context.Context) (pid int, err error) // 0: none is to run
	every  time.Duration
	tried  chan struct{} // closed after the first time, whatever came of it
	log    *slog.Logger
	// review is told what came of each try, instead of the log; may be nil.
	review func(context.Context, error)
}

func newKeeper(what string, ensure func(context.Context) (pid int, err error), log *slog.Logger) *keeper {
	return &keeper{what: what, ensure: ensure, every: keepEvery, tried: make(chan struct{}), log: log}
}

// run returns ctx's cause when ctx has ended.
func (k *keeper) run(ctx context.Context) error {
	ticker := time.NewTicker(k.every)
	defer ticker.Stop()
	var kept watched
	failing := false
	for first := true; ; first = false {
		pid, err := k.ensure(ctx)
		switch {
		case ctx.Err() != nil:
		case k.review != nil:
			k.review(ctx, err)
		case err != nil && !failing:
			k.log.Error("keep process running", "process", k.what, "err", err)
		}
		failing = err != nil
		if first {
			close(k.tried)
		}
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-kept.end(ctx, pid):
			pause.For(ctx, startEvery-time.Since(kept.since)) //nolint:errcheck // the loop asks ctx
		case <-ticker.C:
		}
	}
}

// watched is the process that a keeper keeps.
type watched struct {
	pid    int
	since  time.Time
	ended  chan struct{}
	forget context.CancelFunc // ends the watch; nil when there is none
}

// end returns a channel that is closed when the process has ended. It is nil when that is not seen.
func (w *watched) end(ctx context.Context, pid int) <-chan struct{} {
	if pid == w.pid {
		return w.ended
	}
	if w.forget != nil {
		w.forget()
	}
	*w = watched{pid: pid, since: time.Now()}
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
	ctx, w.forget = context.WithCancel(ctx)
	w.ended = ended
	go func() {
		defer p.Close()
		if p.Wait(ctx) == nil {
			close(ended)
		}
	}()
	return ended
}

// endIdle ends the gateway and the supervisor, and takes the node's network back: an agent that ends on a node where
// nothing runs leaves nothing behind but its data.
func (d *process) endIdle(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, 15*time.Second)
	defer cancel()
	var ending sync.WaitGroup // at once: each may take most of the time
	for _, c := range []child{d.gatewayChild(), d.sessionChild()} {
		ending.Go(func() {
			_, pid, err := c.ask(ctx)
			switch {
			case err == nil:
				d.end(ctx, c.what, pid)
			case !errors.Is(err, unix.ECONNREFUSED) && !errors.Is(err, unix.ENOENT): // then none is there
				d.cfg.Log.Warn("end process", "process", c.what, "err", err)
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
		d.end(ctx, "supervisor", pid)
	}
	if err := d.network.Remove(); err != nil {
		d.cfg.Log.Warn("take the node's network back", "err", err)
	}
	if err := removeCgroups(d.cfg.CgroupParent); err != nil {
		d.cfg.Log.Warn("remove cgroups", "err", err)
	}
}

// removeCgroups removes the cgroup parent with all below it, in each hierarchy. What still holds processes, which are
// not ours, stays.
func removeCgroups(parent string) error {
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

// end asks a process to end and waits until it has.
func (d *process) end(ctx context.Context, what string, pid int) {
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

// ensure starts the process when none answers, and a new one in the place of one that hangs or is of another build.
func (k child) ensure(ctx context.Context) (pid int, err error) {
	version, pid, err := k.ask(ctx)
	for range patience - 1 {
		if !hangs(pid, err) {
			break
		}
		version, pid, err = k.ask(ctx)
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
		k.log.Error("end the process, which does not answer", "process", k.what, "pid", pid)
		if err := pidfd.Kill(ctx, pid); err != nil {
			return 0, fmt.Errorf("end hung %s: %w", k.what, err)
		}
	case err == nil:
		k.log.Info("replace the process of another build", "process", k.what, "pid", pid, "build", version)
		if _, err := os.Stat(k.handover); err == nil {
			return k.start(ctx, true)
		}
		if err := pidfd.End(ctx, pid); err != nil {
			return 0, fmt.Errorf("end old %s: %w", k.what, err)
		}
	}
	return k.start(ctx, false)
}

// hangs reports whether ask found a process that took the question and did not answer in time.
func hangs(pid int, err error) bool { return pid != 0 && errors.Is(err, context.DeadlineExceeded) }

// ask returns the build and the ID of the process that answers; with an error the ID of one that was there to ask, or 0.
func (k child) ask(ctx context.Context) (version string, pid int, err error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://child/version", nil)
	if err != nil {
		return "", 0, fmt.Errorf("make request: %w", err)
	}
	req = req.WithContext(httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{GotConn: func(c httptrace.GotConnInfo) {
		if peer, err := pidfd.Peer(c.Conn); err == nil { // the kernel's word: it may be told to end
			pid = int(peer.Pid)
		}
	}}))
	resp, err := k.client.Do(req)
	if err != nil {
		return "", pid, fmt.Errorf("ask %s: %w", k.what, err)
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(io.LimitReader(resp.Body, 256))
	if err != nil {
		return "", pid, fmt.Errorf("ask %s: %w", k.what, err)
	}
	if pid == 0 {
		return "", 0, fmt.Errorf("ask %s: the kernel does not say which process answers", k.what)
	}
	version, _, _ = strings.Cut(strings.TrimSpace(string(text)), " ")
	return version, pid, nil
}

// start runs the process detached: it must outlive this one. It returns when the new one answers or ended. One that does not
// answer yet when ctx ends is ended, unless it is an heir and was given less than its time: that may have its clients' connections already.
func (k child) start(ctx context.Context, heir bool) (pid int, err error) {
	cmd := exec.Command("/proc/self/exe", k.args...)
	release, err := logfile.Attach(cmd, k.logs)
	if err != nil {
		return 0, err
	}
	defer release()
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	begin := cmd.Start
	if k.begin != nil {
		begin = func() error { return k.begin(cmd) }
	}
	if err := begin(); err != nil {
		return 0, fmt.Errorf("start %s: %w", k.what, err)
	}
	if err := native.EnterCgroup(k.cgroups, k.what, cmd.Process.Pid); err != nil {
		k.log.Warn("a cgroup of its own", "process", k.what, "err", err)
	}
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()
	for wait := time.Millisecond; ; wait = min(2*wait, 100*time.Millisecond) {
		if version, pid, err := k.ask(ctx); err == nil && version == Version {
			return pid, nil
		}
		select {
		case err := <-ended:
			return 0, fmt.Errorf("it ended at its start (%w): %s", err, strings.TrimPrefix(lastLineOf(k.logs), "holdfast: "))
		case <-ctx.Done():
			if !heir || errors.Is(context.Cause(ctx), errLate) { // endIdle would not find it
				_ = cmd.Process.Kill()
				<-ended
			}
			return 0, context.Cause(ctx)
		case <-time.After(wait):
		}
	}
}

func (cfg Config) gatewayArgs() []string {
	home := cfg.gatewayHome() // it is there already: this tells people whose gateway it is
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
