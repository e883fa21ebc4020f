package storage

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/sys/handover"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// In an upgrade, the old process stops reading requests, closes its copies, and passes the FUSE connections to the new one. The
// kernel queues the I/O meanwhile.

// pauseTimeout is how long the requests in progress may take before a handover is postponed.
const pauseTimeout = 3 * time.Second

// handedCopy is the state of one copy in a handover. Its device, if any, accompanies it.
type handedCopy struct {
	Volume      *holdfast.ReplicatedVolume
	Peers       map[string]peer
	Incarnation string
}

// successor is the old process's side of a handover.
type successor struct {
	*process
	conn *handover.Conn // nil until one is accepted
}

// freeze stops all changes, and returns the copies and their devices by ID.
func (p *process) freeze() (map[string]*heldCopy, map[string]*device) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.frozen = true
	devices := map[string]*device{}
	for id, c := range p.copies {
		if c.device != nil {
			devices[id] = c.device
		}
	}
	return maps.Clone(p.copies), devices
}

// accept pauses all devices for the process at conn. After an error they are served again.
func (s *successor) accept(conn *handover.Conn) (err error) {
	copies, devices := s.freeze()
	defer func() {
		if err == nil {
			return
		}
		conn.Close()
		s.mu.Lock()
		defer s.mu.Unlock()
		s.frozen = false
		for id, d := range devices {
			_ = d.conn.SetReadDeadline(time.Time{}) // serving it notices that it is closed
			s.serveLocked(copies[id], d.conn)
		}
	}()
	for id := range devices { // without pausing the others
		if rv := s.orders.Volumes[id]; rv != nil && !rv.Alone.IsZero() {
			devices = nil
			return fmt.Errorf("volume %s waits for a standby", rv.Volume)
		}
	}
	for _, d := range devices {
		_ = d.conn.SetReadDeadline(time.Now()) // it is idle if it is closed
	}
	timeout := time.After(pauseTimeout)
	for id, d := range devices {
		select {
		case <-d.idle:
		case <-timeout:
			return fmt.Errorf("a request to volume %s does not finish", copies[id].Status().Volume)
		}
	}
	if err = conn.Offer(func(func(string, []int)) {}); err == nil {
		s.conn = conn
	}
	return err
}

// finish closes all copies and releases lock. If there is a successor, it gets the copies that have lost no write.
func (s *successor) finish(lock io.Closer) (err error) {
	if s.conn != nil {
		defer s.conn.Close()
	}
	defer lock.Close()
	copies, devices := s.freeze()
	for _, c := range copies {
		c.stop()
	}
	for id, c := range copies {
		<-c.stopped
		h := handedCopy{Volume: s.orders.Volumes[id], Peers: map[string]peer{}, Incarnation: c.Status().Incarnation}
		if err = errors.Join(err, c.err); s.conn == nil || c.err != nil || h.Volume == nil {
			continue
		}
		for _, m := range h.Volume.Members {
			h.Peers[m.Node] = s.orders.Peers[m.Node]
		}
		var files []int
		if d := devices[id]; d != nil {
			files = append(files, int(d.conn.Fd()))
		}
		state, _ := json.Marshal(h) // every field is encodable
		err = errors.Join(err, s.conn.Send(handover.Message{Kind: handover.Client, State: state}, files...))
	}
	return err
}

// takeOver continues with the copies of the running storage process, if there is one. It returns the lock that keeps others out.
func (p *process) takeOver() (io.Closer, error) {
	former, err := handover.Claim(p.handoverSocket())
	if err != nil {
		return nil, err
	}
	handed := map[*handedCopy][]int{}
	if former != nil {
		defer former.Close()
		if err := errors.Join(former.Begin(), former.SetTimeout(0)); err != nil {
			return nil, err
		}
		for m, files, err := former.Receive(); err == nil; m, files, err = former.Receive() { // until it has exited
			h := new(handedCopy)
			if err := json.Unmarshal(m.State, h); err != nil {
				return nil, err
			}
			handed[h] = files
		}
	}
	lock, err := os.OpenFile(filepath.Join(p.RunDir, "storage.lock"), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	if err := unix.Flock(int(lock.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		return nil, errors.Join(fmt.Errorf("it still runs: %w", err), lock.Close())
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.orders = orders{Volumes: map[string]*holdfast.ReplicatedVolume{}, Peers: map[string]peer{}}
	for h, files := range handed {
		p.orders.Volumes[h.Volume.ID] = h.Volume
		maps.Copy(p.orders.Peers, h.Peers)
		if c := p.openLocked(h.Volume, h.Incarnation); len(files) > 0 {
			p.serveLocked(c, os.NewFile(uintptr(files[0]), "/dev/fuse"))
		}
	}
	signal(p.changed)
	return lock, nil
}
