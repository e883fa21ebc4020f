package main

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"runtime"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/session/keyspace"
)

// memory fills both servers with connect-redis sessions and prints their memory use. It then
// measures the session store's restart time from disk and its snapshot pauses.
func memory(sessions int) error {
	fmt.Printf("\n%d sessions of 500 bytes that expire\n", sessions)
	ours, err := startOurs("memory", "")
	if err != nil {
		return err
	}
	defer ours.stop()
	theirs, err := startRedis([]string{"--appendonly", "no"})
	if err != nil {
		return err
	}
	defer theirs.stop()
	var perSession [2]float64
	for i, s := range []*server{ours, theirs} {
		before, err := s.resident()
		if err != nil {
			return err
		}
		if err := s.fill(sessions); err != nil {
			return err
		}
		after, err := s.resident()
		if err != nil {
			return err
		}
		perSession[i] = float64(after-before) / float64(sessions)
	}
	fmt.Printf("resident memory per session: holdfast %.0f bytes, Redis %.0f, ratio %.2f\n",
		perSession[0], perSession[1], perSession[0]/perSession[1])
	if err := restart(sessions); err != nil {
		return err
	}
	return pause(sessions)
}

func (s *server) fill(sessions int) error {
	c, err := net.Dial("tcp", "127.0.0.1:"+s.port)
	if err != nil {
		return err
	}
	defer c.Close()
	replies := make(chan error, 1)
	want := sessions
	out := bufio.NewWriterSize(c, 1<<16)
	if s.password != "" {
		fmt.Fprintf(out, "AUTH %s\r\n", s.password)
		want++
	}
	go func() {
		in := bufio.NewReaderSize(c, 1<<16)
		for range want {
			line, err := in.ReadString('\n')
			if err == nil && line[0] != '+' {
				err = fmt.Errorf("SET: %s", line)
			}
			if err != nil {
				replies <- err
				return
			}
		}
		replies <- nil
	}()
	value := strings.Repeat("x", 500)
	for i := range sessions {
		fmt.Fprintf(out, "*5\r\n$3\r\nSET\r\n$37\r\nsess:%032d\r\n$500\r\n%s\r\n$2\r\nEX\r\n$5\r\n86400\r\n", i, value)
	}
	if err := out.Flush(); err != nil {
		return err
	}
	return <-replies
}

func restart(sessions int) error {
	s, err := startOurs("disk", "")
	if err != nil {
		return err
	}
	defer s.stop()
	if err := s.fill(sessions); err != nil {
		return err
	}
	s.end()
	began := time.Now()
	again, err := startOurs("disk", s.dir)
	if err != nil {
		return err
	}
	defer again.end()
	keys, err := again.size()
	if err != nil {
		return err
	}
	took := time.Since(began)
	busy, err := again.cpu()
	if err != nil {
		return err
	}
	fmt.Printf("killed and back from the disk: %.1f s (%.1f s of processor time), with %d of %d sessions\n",
		took.Seconds(), busy.Seconds(), keys, sessions)
	return nil
}

// size asks for the number of keys until the server answers.
func (s *server) size() (keys int, err error) {
	for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline); {
		var c net.Conn
		if c, err = net.Dial("tcp", "127.0.0.1:"+s.port); err != nil {
			continue
		}
		fmt.Fprintf(c, "AUTH %s\r\nDBSIZE\r\n", s.password)
		var status string
		_, err = fmt.Fscanf(c, "%s\r\n:%d\r\n", &status, &keys)
		c.Close()
		if err == nil {
			return keys, nil
		}
	}
	return 0, err
}

// pause snapshots a keyspace under writes, and prints the longest lock hold and the slowest
// command. It reports both wall time and CPU time, which machine load does not inflate.
func pause(sessions int) error {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	s := keyspace.New(1, keyspace.Limits{}, keyspace.Hooks{})
	value := []byte(strings.Repeat("x", 500))
	c := &keyspace.Call{Proto: 2}
	set := func(i int) {
		c.Args = [][]byte{[]byte("SET"), fmt.Appendf(nil, "sess:%032d", i), value}
		c.Out = c.Out[:0]
		s.Execute(keyspace.Lookup(c.Args[0]), c)
	}
	for i := range sessions {
		set(i)
	}
	runtime.GC()
	snap, err := s.Begin()
	if err != nil {
		return err
	}
	var part []byte
	var hold, write longest
	for end := error(nil); end == nil; {
		hold.of(func() { part, end = snap.Next(part[:0]) })
		if end != nil && !errors.Is(end, io.EOF) {
			return end
		}
		for range 20 {
			write.of(func() {
				s.Lock()
				set(rand.IntN(sessions))
				s.Unlock()
			})
		}
	}
	fmt.Printf("snapshot: %.2f s in %d parts; the longest hold of the lock %s, the longest write %s\n", hold.all.Seconds(), hold.n, hold, write)
	return nil
}

// longest is the longest of some calls.
type longest struct {
	n               int
	all, wall, busy time.Duration
}

func (l *longest) of(f func()) {
	began, busy := time.Now(), threadTime()
	f()
	took := time.Since(began)
	l.n++
	l.all += took
	l.wall, l.busy = max(l.wall, took), max(l.busy, threadTime()-busy)
}

func (l longest) String() string {
	ms := func(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }
	return fmt.Sprintf("%.2f ms (%.2f ms of processor time)", ms(l.wall), ms(l.busy))
}

// threadTime returns this thread's CPU time.
func threadTime() time.Duration {
	var t unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &t); err != nil {
		panic(err)
	}
	return time.Duration(t.Nano())
}
