package main

import (
	"bytes"
	"context"
	"encoding/csv"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/holdfast/holdfast/internal/session"
	"github.com/holdfast/holdfast/internal/session/keyspace"
	"github.com/holdfast/holdfast/internal/session/raftgroup"
)

const password = "bench"

// server is a server under load.
type server struct {
	process  *exec.Cmd
	dir      string
	port     string
	password string
	others   []*server
}

func freePort() (string, error) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return "", err
	}
	defer ln.Close()
	return strconv.Itoa(ln.Addr().(*net.TCPAddr).Port), nil
}

// startOurs starts this program as a server; dir is where it keeps its log, "" a new directory.
func startOurs(mode, dir string) (*server, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	return start(dir, password, func(port, dir string) *exec.Cmd {
		return exec.Command(self, "-serve", mode+":"+port+":"+dir)
	})
}

func startRedis(flags []string, replica bool) (*server, error) {
	redis := func(more ...string) func(port, dir string) *exec.Cmd {
		return func(port, dir string) *exec.Cmd {
			args := append([]string{"--port", port, "--dir", dir, "--bind", "127.0.0.1", "--save", ""}, flags...)
			return exec.Command("redis-server", append(args, more...)...)
		}
	}
	s, err := start("", "", redis())
	if err != nil || !replica {
		return s, err
	}
	other, err := start("", "", redis("--replicaof", "127.0.0.1 "+s.port))
	if err != nil {
		s.stop()
		return nil, err
	}
	s.others = append(s.others, other)
	return s, nil
}

func start(dir, password string, command func(port, dir string) *exec.Cmd) (*server, error) {
	port, err := freePort()
	if err != nil {
		return nil, err
	}
	if dir == "" {
		if dir, err = os.MkdirTemp("", "bench-session-"); err != nil {
			return nil, err
		}
	}
	s := &server{process: command(port, dir), dir: dir, port: port, password: password}
	s.process.Stderr = os.Stderr
	if err := s.process.Start(); err != nil {
		return nil, err
	}
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(time.Millisecond) {
		c, err := net.Dial("tcp", "127.0.0.1:"+port)
		if err == nil {
			c.Close()
			return s, nil
		}
		if time.Now().After(deadline) {
			s.stop()
			return nil, fmt.Errorf("%s does not listen: %w", s.process.Path, err)
		}
	}
}

func (s *server) stop() {
	s.end()
	os.RemoveAll(s.dir) //nolint:errcheck // best-effort cleanup
}

func (s *server) end() {
	for _, other := range s.others {
		other.stop()
	}
	_ = s.process.Process.Kill()
	_ = s.process.Wait()
}

// cpu is the processor time that the server has used, its replicas included.
func (s *server) cpu() (all time.Duration, err error) {
	for _, other := range s.others {
		took, err := other.cpu()
		if err != nil {
			return 0, err
		}
		all += took
	}
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", s.process.Process.Pid))
	if err != nil {
		return 0, err
	}
	_, rest, _ := strings.Cut(string(stat), ") ")
	fields := strings.Fields(rest)
	user, err := strconv.Atoi(fields[11])
	system, err2 := strconv.Atoi(fields[12])
	return all + time.Duration(user+system)*10*time.Millisecond, errors.Join(err, err2)
}

// resident is how much memory the server has, in bytes.
func (s *server) resident() (int64, error) {
	statm, err := os.ReadFile(fmt.Sprintf("/proc/%d/statm", s.process.Process.Pid))
	if err != nil {
		return 0, err
	}
	pages, err := strconv.ParseInt(strings.Fields(string(statm))[1], 10, 64)
	return pages * int64(os.Getpagesize()), err
}

func (s *server) load(test string, requests, clients, pipeline int) (figures, error) {
	args := []string{
		"-p", s.port, "-t", test, "-n", fmt.Sprint(requests), "-c", fmt.Sprint(clients), "-P", fmt.Sprint(pipeline),
		"-d", "500", "-r", "100000", "--csv",
	}
	if s.password != "" {
		args = append(args, "-a", s.password)
	}
	before, err := s.cpu()
	if err != nil {
		return figures{}, err
	}
	out, err := exec.Command("redis-benchmark", args...).Output()
	if err != nil {
		return figures{}, fmt.Errorf("redis-benchmark: %w", err)
	}
	after, err := s.cpu()
	if err != nil {
		return figures{}, err
	}
	rows, err := csv.NewReader(strings.NewReader(string(out))).ReadAll()
	if err != nil || len(rows) < 2 || len(rows[1]) < 7 {
		return figures{}, fmt.Errorf("redis-benchmark said %q: %w", out, err)
	}
	f := figures{cpu: (after - before).Seconds() / float64(requests) * 100_000}
	f.rate, err = strconv.ParseFloat(rows[1][1], 64)
	p99, err2 := strconv.ParseFloat(rows[1][6], 64)
	f.p99 = p99
	return f, errors.Join(err, err2)
}

// runServer is the server's process: mode is memory, disk or three, then port and directory.
func runServer(arg string) error {
	mode, rest, _ := strings.Cut(arg, ":")
	port, dir, _ := strings.Cut(rest, ":")
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	w := &wire{groups: map[uint64]*raftgroup.Group{}}
	join := func(id uint64, voters ...uint64) func(*keyspace.Space) (session.Log, error) {
		return func(space *keyspace.Space) (session.Log, error) {
			return w.start(raftgroup.Config{ID: id, Voters: voters, Dir: filepath.Join(dir, fmt.Sprint(id)), Space: space, Transport: w})
		}
	}
	var connect func(*keyspace.Space) (session.Log, error)
	switch mode {
	case "disk":
		connect = join(1, 1)
	case "three":
		connect = join(1, 1, 2, 3)
		for id := uint64(2); id <= 3; id++ {
			if _, err := join(id, 1, 2, 3)(keyspace.New(1, keyspace.Limits{}, keyspace.Hooks{})); err != nil {
				return err
			}
		}
	}
	s, err := session.New(session.Config{})
	if err != nil {
		return err
	}
	if err := s.Open(session.Service{Name: "bench", Passwords: []string{password}}, connect); err != nil {
		return err
	}
	if mode == "three" {
		w.lead(1)
	}
	if _, err := s.Listen(ctx, "127.0.0.1:"+port); err != nil {
		return err
	}
	<-ctx.Done()
	return nil
}

// wire is an in-process transport for the three nodes, so network latency is not measured.
type wire struct {
	mu     sync.Mutex
	groups map[uint64]*raftgroup.Group
}

func (w *wire) start(cfg raftgroup.Config) (*raftgroup.Group, error) {
	g, err := raftgroup.Start(cfg)
	if err == nil {
		w.mu.Lock()
		w.groups[cfg.ID] = g
		w.mu.Unlock()
	}
	return g, err
}

// Send implements raftgroup.Transport.
func (w *wire) Send(node uint64, messages []*raftpb.Message) {
	w.mu.Lock()
	g := w.groups[node]
	w.mu.Unlock()
	if g == nil {
		return
	}
	all := make([]*raftpb.Message, len(messages))
	for i, m := range messages {
		all[i] = proto.Clone(m).(*raftpb.Message)
	}
	g.Step(all)
}

// SendSnapshot implements raftgroup.Transport.
func (w *wire) SendSnapshot(_ context.Context, node uint64, m *raftpb.Message, save func(io.Writer) error) error {
	var data bytes.Buffer
	if err := save(&data); err != nil {
		return err
	}
	m.Snapshot.Data = data.Bytes()
	w.Send(node, []*raftpb.Message{m})
	return nil
}

// lead waits until node leads.
func (w *wire) lead(node uint64) {
	for !w.groups[node].Leads() {
		for _, g := range w.groups {
			if g.Leads() {
				g.HandOff(node)
			}
		}
		time.Sleep(10 * time.Millisecond)
	}
}
