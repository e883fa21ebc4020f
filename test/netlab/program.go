package netlab

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"strings"
	"syscall"
)

// Program runs f like a test, in a program that is not a test binary. Logs go to standard error. A
// failure runs the cleanups and exits with code 1. Program does not return.
func Program(name string, f func(TB)) {
	BeNode()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	p := &program{name: name, ctx: ctx}
	p.run(f)
	stop()
	cleanBinary()
	if p.failed {
		os.Exit(1)
	}
	os.Exit(0)
}

// BeNode runs a node's init process, and does not return, if the process was started as one. A
// program that parses its arguments before calling Program must call BeNode first.
func BeNode() {
	if os.Getenv(initEnv) != "" {
		os.Exit(initMain())
	}
}

// Try runs f and, under Program, returns a fatal failure as an error. In a test, a failure still
// fails the test.
func Try(t TB, f func()) (err error) {
	p, ok := t.(*program)
	if !ok {
		f()
		return nil
	}
	before := p.failed
	defer func() {
		r := recover()
		if r != nil && r != any(failNow{}) {
			panic(r)
		}
		if p.failed && !before {
			err = errors.New(p.last)
		}
		p.failed = before
	}()
	f()
	return nil
}

type program struct {
	name     string
	ctx      context.Context // of the one call of run
	failed   bool
	last     string // the last failure
	cleanups []func()
}

// failNow is the panic value of Fatal.
type failNow struct{}

func (p *program) run(f func(TB)) {
	defer func() {
		if r := recover(); r != nil && r != any(failNow{}) {
			panic(r)
		}
	}()
	defer p.clean()
	f(p)
}

func (p *program) clean() {
	for len(p.cleanups) > 0 {
		last := p.cleanups[len(p.cleanups)-1]
		p.cleanups = p.cleanups[:len(p.cleanups)-1]
		last()
	}
}

func (p *program) Helper()                  {}
func (p *program) Failed() bool             { return p.failed }
func (p *program) Cleanup(f func())         { p.cleanups = append(p.cleanups, f) }
func (p *program) Context() context.Context { return p.ctx }
func (p *program) Log(args ...any)          { fmt.Fprintln(os.Stderr, append([]any{p.name + ":"}, args...)...) }

func (p *program) Logf(format string, args ...any) {
	p.Log(fmt.Sprintf(format, args...))
}

func (p *program) Error(args ...any) {
	p.failed, p.last = true, strings.TrimSuffix(fmt.Sprintln(args...), "\n")
	p.Log(args...)
}

func (p *program) Errorf(format string, args ...any) { p.Error(fmt.Sprintf(format, args...)) }

func (p *program) Fatal(args ...any) {
	p.Error(args...)
	panic(failNow{})
}

func (p *program) Fatalf(format string, args ...any) { p.Fatal(fmt.Sprintf(format, args...)) }

func (p *program) TempDir() string {
	dir, err := os.MkdirTemp("", p.name)
	if err != nil {
		p.Fatal(err)
	}
	p.Cleanup(func() { os.RemoveAll(dir) }) //nolint:errcheck // best-effort cleanup
	return dir
}
