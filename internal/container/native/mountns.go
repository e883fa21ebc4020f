//go:build linux

package native

import (
	"fmt"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/container/kernel"
)

// nsThreads is a pool of threads that run functions in containers' mount namespaces.
type nsThreads struct {
	once   sync.Once
	hostNS int // the runtime's own mount namespace
	err    error
	jobs   chan nsJob
	free   chan struct{} // one token per thread that may still be created
}

type nsJob struct {
	namespace int
	do        func() error
	done      chan<- error
}

const maxNSThreads = 8

func (v *nsThreads) open() error {
	v.once.Do(func() {
		v.hostNS, v.err = unix.Open("/proc/self/ns/mnt", unix.O_RDONLY|unix.O_CLOEXEC, 0)
		v.jobs = make(chan nsJob)
		v.free = make(chan struct{}, maxNSThreads)
		for range maxNSThreads {
			v.free <- struct{}{}
		}
	})
	return v.err
}

// withMountNS runs do on a thread that has entered the given mount namespace, with that namespace's
// root as its root and working directory.
func (v *nsThreads) withMountNS(namespace int, do func() error) error {
	if err := v.open(); err != nil {
		return fmt.Errorf("open own mount namespace: %w", err)
	}
	done := make(chan error, 1)
	job := nsJob{namespace: namespace, do: do, done: done}
	select {
	case v.jobs <- job:
	default:
		select {
		case v.jobs <- job:
		case <-v.free:
			go v.work(job)
		}
	}
	return <-done
}

// work runs job and later jobs on a dedicated thread.
func (v *nsThreads) work(job nsJob) { kernel.OnSpareThread(func() { v.serve(job) }) }

func (v *nsThreads) serve(job nsJob) {
	if err := unix.Unshare(unix.CLONE_FS); err != nil {
		v.free <- struct{}{}
		job.done <- fmt.Errorf("unshare root directory: %w", err)
		return
	}
	unix.Umask(0)
	for {
		err := unix.Setns(job.namespace, unix.CLONE_NEWNS)
		if err != nil {
			err = fmt.Errorf("enter mount namespace: %w", err)
		} else {
			err = job.do()
		}
		back := unix.Setns(v.hostNS, unix.CLONE_NEWNS)
		if back != nil {
			v.free <- struct{}{}
			job.done <- err
			return
		}
		job.done <- err
		var open bool
		if job, open = <-v.jobs; !open {
			return
		}
	}
}

func (v *nsThreads) close() {
	if v.jobs != nil {
		close(v.jobs)
		unix.Close(v.hostNS)
	}
}
