package output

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

// board is the state that a waiting command displays. Rendering it has no side effects.
type board struct {
	title    string
	started  time.Time
	jobs     []*job
	view     *api.AppView
	detached bool // the command waits only until replicas have started
}

var spinner = []string{"⠋", "⠙", "⠹", "⠸", "⠼", "⠴", "⠦", "⠧", "⠇", "⠏"}

// lines renders the view for a terminal of the given size. frame selects the spinner frame.
func (b *board) lines(st Style, now time.Time, frame, width, height int) []string {
	out := []string{st.Bold(b.title) + "  " + st.Dim(Duration(now.Sub(b.started)))}
	for _, j := range b.jobs {
		out = append(out, j.line(st, now, frame))
	}
	if b.view != nil {
		nameWidth := 0
		for _, s := range b.view.Services {
			nameWidth = max(nameWidth, len(s.Name))
		}
		for i := range b.view.Services {
			out = append(out, serviceLine(st, now, frame, nameWidth, &b.view.Services[i]))
		}
	}
	if height > 1 && len(out) > height-1 {
		rest := len(out) - (height - 2)
		out = append(out[:height-2], st.Dim(fmt.Sprintf("  … %d more lines", rest)))
	}
	for i := range out {
		out[i] = clip(strings.TrimRight(out[i], " "), width)
	}
	return out
}

func (j *job) line(st Style, now time.Time, frame int) string {
	mark, until, detail := st.Yellow(spin(frame)), now, j.detail
	switch {
	case errors.Is(j.err, deploy.ErrStopped):
		mark, until, detail = st.Dim("–"), j.finished, "stopped"
	case j.err != nil:
		mark, until, detail = st.Red("✘"), j.finished, st.Red(j.err.Error())
	case !j.finished.IsZero():
		mark, until = st.Green("✔"), j.finished
	case j.total > 0:
		detail = bar(j.current, j.total, 20) + " " + Size(j.current) + " of " + Size(j.total)
	}
	return fmt.Sprintf(" %s %s  %s  %s", mark, j.name, st.Dim(Duration(until.Sub(j.started))), detail)
}

func spin(frame int) string { return spinner[frame%len(spinner)] }

// bar is a progress bar of width characters.
func bar(current, total int64, width int) string {
	n := int(min(current, total) * int64(width) / max(total, 1))
	return "[" + strings.Repeat("█", n) + strings.Repeat("░", width-n) + "]"
}

// serviceLine renders a service's one line. Its name is padded to nameWidth.
func serviceLine(st Style, now time.Time, frame, nameWidth int, s *api.ServiceView) string {
	state, why := s.Verdict.State, s.Verdict.Reason
	mark := st.Yellow(spin(frame))
	switch state {
	case api.VerdictReached:
		mark = st.Green("✔")
	case api.VerdictFailed:
		mark = st.Red("✘")
	}
	count := fmt.Sprintf("%d/%d ready", s.Updated, s.Desired)
	switch {
	case s.Removing:
		count = fmt.Sprintf("%d left", s.CountActive())
	case s.Mode == holdfast.Job:
		count = "job"
	}
	line := strings.TrimRight(fmt.Sprintf(" %s %-*s  %-9s  release %d  %s", mark, nameWidth, s.Name, count, s.Release, phaseText(s)), " ")
	switch {
	case state != api.VerdictFailed && s.Backoff.Until.After(now):
		line += "  " + st.Red("retry in "+Duration(s.Backoff.Until.Sub(now))+": "+s.Backoff.Reason)
	case why != "":
		line += "  " + st.Red(why)
	case state == api.VerdictPending:
		line += "  " + awaited(st, s)
	}
	return line
}

// awaited describes the replica that best explains why s is not done. It returns "" if all are ready.
func awaited(st Style, s *api.ServiceView) string {
	text, best := "", 0
	for _, r := range s.Replicas {
		rank := relevance(s, r)
		if rank <= best {
			continue
		}
		text, best = ReplicaName(s.Name, r.Slot)+" "+ReplicaState(r), rank
		if why := ReplicaReason(r); why != "" {
			text += ": " + why
		}
		if r.Status.State == holdfast.Failed {
			text = st.Red(text)
		}
	}
	return text
}

// relevance ranks r as an explanation of why s is not done. It is 0 if r explains nothing.
func relevance(s *api.ServiceView, r api.ReplicaView) int {
	switch {
	case r.Status.State == holdfast.Failed && r.Release == s.Release:
		return 2 // below a replacement that reports a reason of its own
	case r.Status.State.Ended() || progressState(r) == "ready":
		return 0
	case r.WaitsForClients():
		return 4 // the user may have to end this wait
	case r.Desired == holdfast.Run && ReplicaReason(r) != "":
		return 3
	}
	return 1
}

// progressState returns the replica's state as one word, or "ready" if it is ready.
func progressState(r api.ReplicaView) string {
	if r.Status.Ready && r.Status.State == holdfast.Running && r.Desired == holdfast.Run {
		return "ready"
	}
	return ReplicaState(r)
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
func (b *board) facts() []fact {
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
			notable := progressState(r) == "ready" || r.Status.State == holdfast.Failed || r.WaitsForClients()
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
		return j.name + ": failed after " + Duration(j.finished.Sub(j.started)) // the command prints the error itself when it exits
	case !j.finished.IsZero():
		return j.name + ": done in " + Duration(j.finished.Sub(j.started)) + suffix(j.detail)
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
	text := s.Name + "." + strconv.Itoa(r.Slot) + " (release " + strconv.Itoa(r.Release) + "): " + progressState(r)
	if progressState(r) == "ready" {
		return text + " after " + Duration(r.Status.ReadyAt.Sub(r.Created))
	}
	if r.WaitsForClients() {
		return text + ": waiting for its clients to leave (holdfast service disconnect " + s.Name + " ends the wait)"
	}
	if r.InFlight > 0 {
		return text // the number of requests in flight changes too often for a log
	}
	if why := ReplicaReason(r); why != "" {
		text += ": " + why
	}
	return text
}

func (b *board) serviceFact(s *api.ServiceView) string {
	if s.Removing {
		return s.Name + ": removing, " + Plural(s.CountActive(), "replica") + " left"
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
