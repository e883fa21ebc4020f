package output

import (
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/holdfast/holdfast/internal/deploy"
	"github.com/holdfast/holdfast/pkg/api"
)

// Progress displays tasks and a rollout while a command waits. On a terminal it redraws in place. Otherwise it prints one line
// per change. It implements deploy.Progress.
type Progress struct {
	mu   sync.Mutex
	w    io.Writer
	now  func() time.Time
	st   Style
	tty  bool
	view board

	screen Redraw
	frame  int                  // spinner frame
	told   map[string]string    // last printed text of each plain log line, by key
	held   map[string]time.Time // since when a routine line has been due, by key
	stop   chan struct{}
	done   chan struct{}
}

// frameTime is the time between two frames on a terminal.
const frameTime = 100 * time.Millisecond

// NewProgress starts a display on w. It redraws in place if tty is set. The caller closes it.
func NewProgress(w io.Writer, tty bool, st Style, now func() time.Time, title string) *Progress {
	l := &Progress{
		w: w, now: now, st: st, tty: tty, view: board{title: title, started: now()}, screen: Redraw{W: w},
		told: map[string]string{}, held: map[string]time.Time{}, stop: make(chan struct{}), done: make(chan struct{}),
	}
	go l.animate()
	return l
}

func (l *Progress) animate() {
	defer close(l.done)
	tick := time.NewTicker(frameTime)
	defer tick.Stop()
	for {
		select {
		case <-l.stop:
			return
		case <-tick.C:
			l.update(func(*board) { l.frame++ })
		}
	}
}

// update changes the view and displays it.
func (l *Progress) update(change func(b *board)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	change(&l.view)
	if l.tty {
		l.drawLocked()
		return
	}
	l.printFactsLocked(routineDelay)
}

// SetBaseline marks the state in v as already printed, so that the plain log only shows changes. detached is whether the command waits
// only until replicas have started.
func (l *Progress) SetBaseline(v api.AppView, detached bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	old := board{view: &v}
	for _, f := range old.facts() {
		l.told[f.key] = f.text
	}
	l.view.detached = detached
}

// Start implements deploy.Progress. It adds a line for a task.
func (l *Progress) Start(name string) deploy.Task {
	j := &job{name: name}
	l.update(func(b *board) {
		j.started = l.now()
		b.jobs = append(b.jobs, j)
	})
	return runningJob{l, j}
}

// Show implements deploy.Progress. It displays the services of v.
func (l *Progress) Show(v *api.AppView) {
	l.update(func(b *board) { b.view = v })
}

// runningJob implements deploy.Task.
type runningJob struct {
	display *Progress
	job     *job
}

func (r runningJob) Update(step string, current, total int64) {
	r.display.update(func(*board) { r.job.detail, r.job.current, r.job.total = step, current, total })
}

func (r runningJob) Finish(result deploy.Result) {
	if result.Image != nil {
		result.Detail = Size(result.Image.SizeBytes)
	}
	r.display.update(func(*board) {
		r.job.finished, r.job.detail, r.job.err = r.display.now(), result.Detail, result.Err
	})
}

func (l *Progress) drawLocked() {
	height, width := TerminalSize(l.screen.W)
	if height == 0 || width == 0 {
		height, width = 24, 80
	}
	_ = l.screen.Draw(l.view.lines(l.st, l.now(), l.frame, int(width), int(height))) // progress is optional
}

// routineDelay is how long the plain log holds back routine steps.
const routineDelay = 5 * time.Second

// printFactsLocked prints each fact whose text changed, with the time since the start. It holds routine ones back for delay.
func (l *Progress) printFactsLocked(delay time.Duration) {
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
		fmt.Fprintf(l.w, "%7s  %s\n", Duration(l.now().Sub(l.view.started)), f.text)
	}
}

// Close stops the display and leaves the last frame on the screen.
func (l *Progress) Close() {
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
