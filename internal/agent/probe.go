package agent

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"strconv"
	"strings"
	"time"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// verdict is a probe's result after its threshold of consecutive successes or failures.
type verdict struct {
	liveness bool // from the liveness probe, not the readiness probe
	healthy  bool
	early    bool   // a provisional failure, before the first verdict
	broken   bool   // early, and the check is broken; see healthcheckProbe
	detail   string // the failure message
}

// prober runs one probe against one replica repeatedly.
type prober struct {
	probe    holdfast.Probe
	liveness []bool // the kinds of verdict to send
	check    func(ctx context.Context) error
	verdicts chan<- verdict
	// excused, if set, reports whether to ignore the failure of a probe that started at asked.
	excused func(asked time.Time) bool
}

// firstProbeDelay is the delay before the first attempt. Delays grow by half up to the start
// interval, so readiness is detected within milliseconds, or a third of the startup time.
const firstProbeDelay = time.Millisecond

// run probes until ctx is done and reports each change of verdict. A success counts immediately, a
// failure after Retries consecutive ones. At most one failure counts per Interval, starting one
// Interval in, so that rapid probing during startup does not make a server unhealthy. Failures
// within StartPeriod do not count until the first success.
func (p *prober) run(ctx context.Context) {
	begun := time.Now()
	counted, grace := begun, begun.Add(p.probe.StartPeriod.Std())
	failures, worked, sick := 0, false, false // sick: the last verdict was unhealthy
	var said verdict                          // the last early verdict
	wait := firstProbeDelay
	for pause.For(ctx, wait) == nil {
		asked := time.Now()
		err := p.checkOnce(ctx)
		if ctx.Err() != nil {
			return
		}
		if err != nil && p.excused != nil && p.excused(asked) {
			wait = p.nextWait(wait, worked || sick || said.broken)
			continue
		}
		now := time.Now()
		if early := earlyVerdict(err); early.early && !worked && early != said && (early.broken || now.Sub(begun) >= earlyReportAfter) {
			said = early
			p.send(ctx, early)
		}
		switch {
		case err == nil:
			failures, counted = 0, now
			if !worked || sick {
				worked, sick = true, false
				p.report(ctx, verdict{healthy: true})
			}
		case !worked && now.Before(grace):
			counted = now
		case now.Sub(counted) >= p.probe.Interval.Std():
			failures, counted = failures+1, now
			if failures >= max(p.probe.Retries, 1) && !sick {
				sick = true
				p.report(ctx, verdict{detail: err.Error()})
			}
		}
		wait = p.nextWait(wait, worked || sick || said.broken)
	}
}

func (p *prober) nextWait(last time.Duration, known bool) time.Duration {
	if known {
		return p.probe.Interval.Std()
	}
	limit := p.probe.StartInterval.Std()
	if limit <= 0 {
		limit = p.probe.Interval.Std()
	}
	return min(last+last/2, limit)
}

func (p *prober) checkOnce(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, p.probe.Timeout.Std())
	defer cancel()
	err := p.check(ctx)
	if err == nil || !errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return err
	}
	late := fmt.Errorf("no response within %s", p.probe.Timeout)
	if errors.As(err, new(brokenCheck)) {
		return brokenCheck{late}
	}
	return late
}

func (p *prober) report(ctx context.Context, v verdict) {
	for _, v.liveness = range p.liveness {
		p.send(ctx, v)
	}
}

func (p *prober) send(ctx context.Context, v verdict) {
	select {
	case p.verdicts <- v:
	case <-ctx.Done():
	}
}

// earlyReportAfter is when provisional failures start being reported. Most servers are up by then.
const earlyReportAfter = time.Second

// earlyVerdict returns the provisional verdict for err, or the zero value if err is nil.
func earlyVerdict(err error) verdict {
	if err == nil {
		return verdict{}
	}
	return verdict{early: true, broken: errors.As(err, new(brokenCheck)), detail: err.Error()}
}

func tcpProbe(addr netip.Addr, port uint16) func(context.Context) error {
	target := netip.AddrPortFrom(addr, port).String()
	return func(ctx context.Context) error {
		conn, err := (&net.Dialer{}).DialContext(ctx, "tcp", target)
		if err != nil {
			return fmt.Errorf("tcp port %d: %w", port, cause(err))
		}
		return conn.Close()
	}
}

// cause strips the addresses that the net package puts before an error.
func cause(err error) error {
	var op *net.OpError
	if errors.As(err, &op) {
		return op.Err
	}
	return err
}

func httpProbe(addr netip.Addr, probe holdfast.HTTPProbe) func(context.Context) error {
	transport := &http.Transport{DisableKeepAlives: true, Proxy: nil}
	client := &http.Client{Transport: transport, CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
	path := "/" + strings.TrimPrefix(probe.Path, "/")
	url := "http://" + net.JoinHostPort(addr.String(), strconv.Itoa(int(probe.Port))) + path
	return func(ctx context.Context) error {
		req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
		if err != nil {
			return fmt.Errorf("create request: %w", err)
		}
		req.Header.Set("User-Agent", "holdfast-health")
		if probe.Host != "" {
			req.Host = probe.Host
		}
		resp, err := client.Do(req)
		if err != nil {
			return fmt.Errorf("GET %s: %w", path, cause(err))
		}
		defer resp.Body.Close()
		io.Copy(io.Discard, io.LimitReader(resp.Body, 64<<10)) //nolint:errcheck // the status has decided
		if resp.StatusCode < 200 || resp.StatusCode > 399 {
			return fmt.Errorf("GET %s returned %d", path, resp.StatusCode)
		}
		return nil
	}
}

func execProbe(runtime container.Runtime, id string, args []string) func(context.Context) error {
	return func(ctx context.Context) error {
		code, output, err := runIn(ctx, runtime, id, container.ExecSpec{Args: args})
		if err != nil {
			return fmt.Errorf("run %s: %w", args[0], err)
		}
		if code != 0 {
			return fmt.Errorf("%s exited with %d%s", args[0], code, lastLine(output))
		}
		return nil
	}
}

// runIn runs a command in a container and returns its exit code and the tail of its output. The
// command is killed when ctx is done.
func runIn(ctx context.Context, runtime container.Runtime, id string, spec container.ExecSpec) (code int, output string, err error) {
	exec, err := runtime.Exec(ctx, id, spec)
	if err != nil {
		return 0, "", err
	}
	defer exec.Close()
	stop := context.AfterFunc(ctx, func() { exec.Close() })
	defer stop()
	if in := exec.Stdin(); in != nil {
		in.Close()
	}
	tail := &tailBuffer{limit: 4096}
	done := make(chan struct{})
	go func() {
		defer close(done)
		if stderr := exec.Stderr(); stderr != nil {
			io.Copy(tail, stderr) //nolint:errcheck // ends with the process
		}
	}()
	io.Copy(tail, exec.Stdout()) //nolint:errcheck // ends with the process
	<-done
	code, err = exec.Wait()
	if ctx.Err() != nil {
		return 0, tail.String(), context.Cause(ctx)
	}
	return code, tail.String(), err
}

func lastLine(output string) string {
	lines := strings.Split(strings.TrimSpace(output), "\n")
	last := strings.TrimSpace(lines[len(lines)-1])
	if last == "" {
		return ""
	}
	if len(last) > 200 {
		last = last[:200] + "…"
	}
	return ": " + last
}
