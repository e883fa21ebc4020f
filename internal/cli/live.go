package cli

import (
	"fmt"
	"io"
	"os"
	"strings"
	"sync"
	"time"

	"golang.org/x/term"

	"github.com/holdfast/holdfast/internal/deploy"
	"github.com/holdfast/holdfast/pkg/api"
)

// live displays a progressView while a command waits. On a terminal it redraws in place. Otherwise
// it prints one line per change.
type live struct {
	mu   sync.Mutex
	w    io.Writer
	now  func() time.Time
	st   style
	tty  bool
	view progressView

	drawn int                  // lines on the terminal
	frame int                  // spinner frame
	told  map[string]string    // last printed text of each plain log line, by key
	held  map[string]time.Time // since when a routine line has been due, by key
	stop  chan struct{}
	done  chan struct{}
}

// frameTime is the time between two frames on a terminal.
const frameTime = 100 * time.Millisecond

// show starts a progress display on standard error, so that standard output can be piped.
func (a *app) show(title string) *live {
	l := &live{
		w: a.Stderr, now: a.Now, st: a.errStyle(), tty: isTerminal(a.Stderr) && a.Getenv("TERM") != "dumb" && !a.json && !a.plain,
		told: map[string]string{}, held: map[string]time.Time{}, stop: make(chan struct{}), done: make(chan struct{}),
	}
	if a.quiet {
		l.w, l.tty = io.Discard, false
	}
	l.view = progressView{title: title, started: a.Now()}
	go l.animate()
	return l
}

func (l *live) animate() {
	defer close(l.done)
	tick := time.NewTicker(frameTime)
	defer tick.Stop()
	for {
		select {
		case <-l.stop:
			return
		case <-tick.C:
			l.update(func(*progressView) { l.frame++ })
		}
	}
}

// update changes the view and displays it.
func (l *live) update(change func(b *progressView)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	change(&l.view)
	if l.tty {
		l.drawLocked()
		return
	}
	l.printFactsLocked(routineDelay)
}

// known marks the state in v as already printed, so that the plain log only shows changes. detached is whether the command waits
// only until replicas have started.
func (l *live) known(v api.AppView, detached bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	old := progressView{view: &v}
	for _, f := range old.facts() {
		l.told[f.key] = f.text
	}
	l.view.detached = detached
}

// Start implements deploy.Progress. It adds a line for a task.
func (l *live) Start(name string) deploy.Task {
	j := &job{name: name}
	l.update(func(b *progressView) {
		j.started = l.now()
		b.jobs = append(b.jobs, j)
	})
	return runningJob{l, j}
}

// Show implements deploy.Progress. It displays the services of v.
func (l *live) Show(v *api.AppView) {
	l.update(func(b *progressView) { b.view = v })
}

// runningJob implements deploy.Task.
type runningJob struct {
	display *live
	job     *job
}

func (r runningJob) Update(step string, current, total int64) {
	r.display.update(func(*progressView) { r.job.detail, r.job.current, r.job.total = step, current, total })
}

func (r runningJob) Finish(result deploy.Result) {
	if result.Image != nil {
		result.Detail = size(result.Image.SizeBytes)
	}
	r.display.update(func(*progressView) {
		r.job.finished, r.job.detail, r.job.err = r.display.now(), result.Detail, result.Err
	})
}

func (l *live) drawLocked() {
	width, height := 80, 24
	if f, ok := l.w.(*os.File); ok {
		if w, h, err := term.GetSize(int(f.Fd())); err == nil && w > 0 && h > 0 {
			width, height = w, h
		}
	}
	lines := l.view.lines(l.st, l.now(), l.frame, width, height)
	var b strings.Builder
	if l.drawn > 0 {
		fmt.Fprintf(&b, "\x1b[%dA", l.drawn)
	}
	b.WriteString("\r")
	for _, line := range lines {
		b.WriteString(line + "\x1b[K\n")
	}
	b.WriteString("\x1b[J")
	l.drawn = len(lines)
	_, _ = io.WriteString(l.w, b.String())
}

// routineDelay is how long the plain log holds back routine steps.
const routineDelay = 5 * time.Second

// printFactsLocked prints each fact whose text changed, with the time since the start. It holds routine ones back for delay.
func (l *live) printFactsLocked(delay time.Duration) {
	for _, f := range l.view.facts() {
		if l.told[f.key] == f.text {
			continue
		}
		if _, ok := l.held[f.key]; !ok {
			l.held[f.key] = l.now()
		}
		if f.routine && l.now().Sub(l.held[f.key]) < delay {
			continue
		}
		delete(l.held, f.key)
		l.told[f.key] = f.text
		fmt.Fprintf(l.w, "%7s  %s\n", age(l.now().Sub(l.view.started)), f.text)
	}
}

// close stops the display and leaves the last frame on the screen.
func (l *live) close() {
	close(l.stop)
	<-l.done
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.tty {
		l.drawLocked()
	} else {
		l.printFactsLocked(0)
	}
}
