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
	"github.com/holdfast/holdfast/test/bench/must"
)

// memory fills both servers with connect-redis sessions and prints their memory use. It then
// measures the session store's restart time from disk and its snapshot pauses.
func memory(sessions int) {
	fmt.Printf("\n%d sessions of 500 bytes that expire\n", sessions)
	ours := startOurs("memory", "")
	defer ours.stop()
	theirs := startRedis([]string{"--appendonly", "no"})
	defer theirs.stop()
	var perSession [2]float64
	for i, s := range []*server{ours, theirs} {
		before := s.resident()
		s.fill(sessions)
		after := s.resident()
		perSession[i] = float64(after-before) / float64(sessions)
	}
	fmt.Printf("resident memory per session: holdfast %.0f bytes, Redis %.0f, ratio %.2f\n",
		perSession[0], perSession[1], perSession[0]/perSession[1])
	restart(sessions)
	pause(sessions)
}

func (s *server) fill(sessions int) {
	c := must.Get(net.Dial("tcp", "127.0.0.1:"+s.port))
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
	must.Do(out.Flush())
	must.Do(<-replies)
}

func restart(sessions int) {
	s := startOurs("disk", "")
	defer s.stop()
	s.fill(sessions)
	s.end()
	began := time.Now()
	again := startOurs("disk", s.dir)
	defer again.end()
	keys := again.size()
	took := time.Since(began)
	busy := again.cpu()
	fmt.Printf("killed and back from the disk: %.1f s (%.1f s of processor time), with %d of %d sessions\n",
		took.Seconds(), busy.Seconds(), keys, sessions)
}

// size asks for the number of keys until the server answers.
func (s *server) size() (keys int) {
	for deadline := time.Now().Add(time.Minute); ; {
		c, err := net.Dial("tcp", "127.0.0.1:"+s.port)
		if err == nil {
			fmt.Fprintf(c, "AUTH %s\r\nDBSIZE\r\n", s.password)
			_, err = fmt.Fscanf(c, "%s\r\n:%d\r\n", new(string), &keys)
			c.Close()
		}
		if err == nil || time.Now().After(deadline) {
			return must.Get(keys, err)
		}
	}
}

// pause snapshots a keyspace under writes, and prints the longest lock hold and the slowest
// command. It reports both wall time and CPU time, which machine load does not inflate.
func pause(sessions int) {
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
	snap := must.Get(s.Begin())
	var part []byte
	var hold, write longest
	for end := error(nil); end == nil; {
		hold.of(func() { part, end = snap.Next(part[:0]) })
		if end != nil && !errors.Is(end, io.EOF) {
			must.Do(end)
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
	must.Do(unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &t))
	return time.Duration(t.Nano())
}
