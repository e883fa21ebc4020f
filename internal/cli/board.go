package cli

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/holdfast/holdfast/internal/deploy"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// job is a task shown next to the rollout, such as an image build or pull.
type job struct {
	name     string // "pull nginx:1.27"
	detail   string
	current  int64
	total    int64
	started  time.Time
	finished time.Time
	err      error
}

// progressView is the state that a waiting command displays. Rendering it has no side effects.
type progressView struct {
	title    string
	started  time.Time
	jobs     []*job
	view     *api.AppView
	detached bool // the command waits only until replicas have started
}

var spinner = []string{"⠋", "⠙", "⠹", "⠸", "⠼", "⠴", "⠦", "⠧", "⠇", "⠏"}

// lines renders the view for a terminal of the given size. frame selects the spinner frame.
func (b *progressView) lines(st style, now time.Time, frame, width, height int) []string {
	out := []string{st.bold(b.title) + "  " + st.dim(age(now.Sub(b.started)))}
	for _, j := range b.jobs {
		out = append(out, j.line(st, now, frame))
	}
	if b.view != nil {
		for i := range b.view.Services {
			out = append(out, b.service(st, now, frame, &b.view.Services[i])...)
		}
	}
	if height > 1 && len(out) > height-1 {
		rest := len(out) - (height - 2)
		out = append(out[:height-2], st.dim(fmt.Sprintf("  … %d more lines", rest)))
	}
	for i := range out {
		out[i] = clip(strings.TrimRight(out[i], " "), width)
	}
	return out
}

func (j *job) line(st style, now time.Time, frame int) string {
	mark, until, detail := st.yellow(spin(frame)), now, j.detail
	switch {
	case errors.Is(j.err, deploy.ErrStopped):
		mark, until, detail = st.dim("–"), j.finished, "stopped"
	case j.err != nil:
		mark, until, detail = st.red("✘"), j.finished, st.red(j.err.Error())
	case !j.finished.IsZero():
		mark, until = st.green("✔"), j.finished
	case j.total > 0:
		detail = bar(j.current, j.total, 20) + " " + size(j.current) + " of " + size(j.total)
	}
	return fmt.Sprintf(" %s %s  %s  %s", mark, j.name, st.dim(age(until.Sub(j.started))), detail)
}

func spin(frame int) string { return spinner[frame%len(spinner)] }

// bar is a progress bar of width characters.
func bar(current, total int64, width int) string {
	n := int(min(current, total) * int64(width) / max(total, 1))
	return "[" + strings.Repeat("█", n) + strings.Repeat("░", width-n) + "]"
}

// service draws a service, and its replicas while they are waited for.
func (b *progressView) service(st style, now time.Time, frame int, s *api.ServiceView) []string {
	state, why := s.Verdict.State, s.Verdict.Reason
	mark := st.yellow(spin(frame))
	switch state {
	case api.VerdictReached:
		mark = st.green("✔")
	case api.VerdictFailed:
		mark = st.red("✘")
	}
	count := fmt.Sprintf("%d/%d ready", s.Updated, s.Desired)
	switch {
	case s.Removing:
		count = fmt.Sprintf("%d left", left(s))
	case s.Mode == holdfast.Job:
		count = "job"
	}
	head := fmt.Sprintf(" %s %-14s %-9s  release %d  %s", mark, s.Name, count, s.Release, phaseText(s))
	if state != api.VerdictFailed && s.Backoff.Until.After(now) {
		head += "  " + st.red("retry in "+age(s.Backoff.Until.Sub(now))+": "+s.Backoff.Reason)
	} else if why != "" {
		head += "  " + st.red(why)
	}
	out := []string{head}
	if state != api.VerdictPending {
		return out
	}
	for _, r := range s.Replicas {
		if b.shown(s, r) {
			out = append(out, replicaLine(st, now, frame, s, r))
		}
	}
	return out
}

// shown reports whether to display r. It hides replicas that exited successfully and failed
// replicas of earlier releases.
func (b *progressView) shown(s *api.ServiceView, r api.ReplicaView) bool {
	return !r.Status.State.Ended() || r.Status.State == holdfast.Failed && r.Release == s.Release
}

func replicaLine(st style, now time.Time, frame int, s *api.ServiceView, r api.ReplicaView) string {
	mark, took := st.yellow(spin(frame)), now.Sub(r.Created)
	switch {
	case r.Status.State == holdfast.Failed:
		mark, took = st.red("✘"), r.Status.Finished.Sub(r.Created)
	case r.Desired == holdfast.Stop:
		mark, took = st.dim("↓"), now.Sub(r.StopSince)
	case r.Status.Ready:
		mark, took = st.green("✔"), r.Status.ReadyAt.Sub(r.Created)
	}
	line := fmt.Sprintf("     %s %s.%d  r%d  %s  %s", mark, s.Name, r.Slot, r.Release, replicaState(r), st.dim(age(took)))
	if why := reasonOf(r); why != "" {
		line += "  " + why
	}
	return line
}

// replicaState returns the replica's state as one word, or "ready" if it is ready.
func replicaState(r api.ReplicaView) string {
	if r.Status.Ready && r.Status.State == holdfast.Running && r.Desired == holdfast.Run {
		return "ready"
	}
	return stateOf(r)
}

func phaseText(s *api.ServiceView) string {
	switch {
	case s.Removing:
		return "removing"
	case s.Paused:
		return "paused"
	case s.Rollout.Phase == holdfast.Done || s.Rollout.Phase == "":
		return ""
	}
	return string(s.Rollout.Phase)
}

// fact is one line of the plain progress log. It is printed when the text for its key changes.
type fact struct {
	key, text string
	routine   bool // a step that normally passes quickly, and is printed only if it does not
}

// facts returns the current lines of the plain progress log.
func (b *progressView) facts() []fact {
	var out []fact
	for _, j := range b.jobs {
		out = append(out, fact{"job " + j.name, j.fact(), false})
	}
	if b.view == nil {
		return out
	}
	for i := range b.view.Services {
		s := &b.view.Services[i]
		for _, r := range s.Replicas {
			notable := replicaState(r) == "ready" || r.Status.State == holdfast.Failed || r.WaitsForClients()
			out = append(out, fact{r.ID, replicaFact(s, r), !notable})
		}
		out = append(out, fact{"service " + s.Name, b.serviceFact(s), s.Verdict.State == api.VerdictPending && s.Verdict.Reason == "" && !s.Paused})
	}
	return out
}

func (j *job) fact() string {
	switch {
	case errors.Is(j.err, deploy.ErrStopped):
		return j.name + ": stopped"
	case j.err != nil:
		return j.name + ": failed after " + age(j.finished.Sub(j.started)) // the command prints the error itself when it exits
	case !j.finished.IsZero():
		return j.name + ": done in " + age(j.finished.Sub(j.started)) + suffix(j.detail)
	}
	return j.name
}

func suffix(detail string) string {
	if detail == "" {
		return ""
	}
	return ", " + detail
}

func replicaFact(s *api.ServiceView, r api.ReplicaView) string {
	text := s.Name + "." + strconv.Itoa(r.Slot) + " (release " + strconv.Itoa(r.Release) + "): " + replicaState(r)
	if replicaState(r) == "ready" {
		return text + " after " + age(r.Status.ReadyAt.Sub(r.Created))
	}
	if r.WaitsForClients() {
		return text + ": waiting for its clients to leave (holdfast disconnect " + s.Name + " ends the wait)"
	}
	if r.InFlight > 0 {
		return text // the number of requests in flight changes too often for a log
	}
	if why := reasonOf(r); why != "" {
		text += ": " + why
	}
	return text
}

// left returns the number of replicas that have not exited.
func left(s *api.ServiceView) int {
	n := 0
	for _, r := range s.Replicas {
		if !r.Status.State.Ended() {
			n++
		}
	}
	return n
}

func (b *progressView) serviceFact(s *api.ServiceView) string {
	if s.Removing {
		return s.Name + ": removing, " + plural(left(s), "replica") + " left"
	}
	state, why := s.Verdict.State, s.Verdict.Reason
	if s.Mode == holdfast.Job {
		return s.Name + ": job, release " + strconv.Itoa(s.Release)
	}
	text := s.Name + ": " + strconv.Itoa(s.Updated) + " of " + strconv.Itoa(s.Desired) + " ready"
	switch state {
	case api.VerdictReached:
		how := " done"
		if b.detached {
			how = " started"
		}
		text += ", release " + strconv.Itoa(s.Release) + how
	case api.VerdictFailed:
		return s.Verdict.Message
	default:
		if p := phaseText(s); p != "" {
			text += ", " + p
		}
	}
	if why != "" {
		text += ": " + why
	}
	return text
}
