package main

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/holdfast/holdfast/test/bench/must"
)

// loadWaiting is like load, but a SET counts only once it is replicated. It exists because
// redis-benchmark cannot send WAIT. With Redis, each client sends WAIT 1 after each pipeline. The
// session store always replicates before it acknowledges.
func (s *server) loadWaiting(requests, clients, pipeline int) figures {
	rounds := max(requests/clients/pipeline, 1)
	before := s.cpu()
	took := make([][]time.Duration, clients)
	errs := make([]error, clients)
	var all sync.WaitGroup
	begin := time.Now()
	for i := range clients {
		all.Go(func() { took[i], errs[i] = s.setAndWait(rounds, pipeline) })
	}
	all.Wait()
	wall := time.Since(begin)
	after := s.cpu()
	must.Do(errors.Join(errs...))
	each := slices.Concat(took...)
	slices.Sort(each)
	n := float64(rounds * clients * pipeline)
	return figures{
		cpu: (after - before).Seconds() / n * 100_000, rate: n / wall.Seconds(),
		p99: float64(each[len(each)*99/100].Microseconds()) / 1000,
	}
}

// setAndWait is one client. It returns how long each pipeline took.
func (s *server) setAndWait(rounds, pipeline int) (took []time.Duration, err error) {
	c, err := s.node.Dial(s.node.T.Context(), "tcp", net.JoinHostPort(s.host, s.port))
	if err != nil {
		return nil, err
	}
	defer c.Close()
	in := bufio.NewReader(c)
	answers := func(n int) error {
		for range n {
			line, err := in.ReadSlice('\n')
			if err != nil {
				return err
			}
			if line[0] != '+' && !bytes.Equal(line, []byte(":1\r\n")) {
				return fmt.Errorf("the server says %q", line)
			}
		}
		return nil
	}
	if s.password != "" {
		fmt.Fprintf(c, "AUTH %s\r\n", s.password)
		if err := answers(1); err != nil {
			return nil, err
		}
	}
	value := strings.Repeat("x", 500)
	var out []byte
	for range rounds {
		out = out[:0]
		for range pipeline {
			out = fmt.Appendf(out, "*3\r\n$3\r\nSET\r\n$16\r\nkey:%012d\r\n$500\r\n%s\r\n", rand.IntN(100_000), value)
		}
		want := pipeline
		if s.waits {
			out = append(out, "*3\r\n$4\r\nWAIT\r\n$1\r\n1\r\n$1\r\n0\r\n"...)
			want++
		}
		begin := time.Now()
		if _, err := c.Write(out); err != nil {
			return nil, err
		}
		if err := answers(want); err != nil {
			return nil, err
		}
		took = append(took, time.Since(begin))
	}
	return took, nil
}
