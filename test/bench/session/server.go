package main

import (
	"context"
	"encoding/csv"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/holdfast/holdfast/internal/session"
	"github.com/holdfast/holdfast/internal/session/keyspace"
	"github.com/holdfast/holdfast/internal/session/raftgroup"
	"github.com/holdfast/holdfast/test/bench/must"
	"github.com/holdfast/holdfast/test/netlab"
)

const password = "bench"

// server is a server under load.
type server struct {
	process  *exec.Cmd
	dir      string
	port     string
	password string
	host     string
	pids     []int        // of all its processes
	node     *netlab.Node // where its clients run; nil for this machine
	waits    bool         // clients must WAIT for its replica
}

func freePort() string {
	ln := must.Get(net.Listen("tcp", "127.0.0.1:0"))
	defer ln.Close()
	return strconv.Itoa(ln.Addr().(*net.TCPAddr).Port)
}

// startOurs starts this program as a server; dir is where it keeps its log, "" a new directory.
func startOurs(mode, dir string) *server {
	self := must.Get(os.Executable())
	return start(dir, password, func(port, dir string) *exec.Cmd {
		return exec.Command(self, "-serve", mode+":"+port+":"+dir)
	})
}

func startRedis(flags []string) *server {
	return start("", "", func(port, dir string) *exec.Cmd {
		return exec.Command("redis-server", append([]string{"--port", port, "--dir", dir, "--bind", "127.0.0.1", "--save", ""}, flags...)...)
	})
}

func start(dir, password string, command func(port, dir string) *exec.Cmd) *server {
	port := freePort()
	if dir == "" {
		dir = must.Get(os.MkdirTemp("", "bench-session-"))
	}
	s := &server{process: command(port, dir), dir: dir, port: port, password: password}
	s.process.Stderr = os.Stderr
	must.Do(s.process.Start())
	s.host, s.pids = "127.0.0.1", []int{s.process.Process.Pid}
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(time.Millisecond) {
		c, err := net.Dial("tcp", "127.0.0.1:"+port)
		if err == nil {
			c.Close()
			return s
		}
		if time.Now().After(deadline) {
			s.stop()
			must.Failf("%s does not listen: %w", s.process.Path, err)
		}
	}
}

func (s *server) stop() {
	s.end()
	os.RemoveAll(s.dir) //nolint:errcheck // best-effort cleanup
}

func (s *server) end() {
	_ = s.process.Process.Kill()
	_ = s.process.Wait()
}

// cpu is the processor time that the server has used, its replicas included.
func (s *server) cpu() (all time.Duration) {
	for _, pid := range s.pids {
		stat := must.Get(os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid)))
		_, rest, _ := strings.Cut(string(stat), ") ")
		var user, system time.Duration
		must.Get(fmt.Sscan(strings.Join(strings.Fields(rest)[11:13], " "), &user, &system))
		all += (user + system) * 10 * time.Millisecond
	}
	return all
}

// resident is how much memory the server has, in bytes.
func (s *server) resident() int64 {
	statm := must.Get(os.ReadFile(fmt.Sprintf("/proc/%d/statm", s.process.Process.Pid)))
	pages := must.Get(strconv.ParseInt(strings.Fields(string(statm))[1], 10, 64))
	return pages * int64(os.Getpagesize())
}

func (s *server) load(test string, requests, clients, pipeline int) figures {
	args := []string{
		"-h", s.host, "-p", s.port, "-t", test, "-n", fmt.Sprint(requests), "-c", fmt.Sprint(clients), "-P", fmt.Sprint(pipeline),
		"-d", "500", "-r", "100000", "--csv",
	}
	if s.password != "" {
		args = append(args, "-a", s.password)
	}
	before := s.cpu()
	command := exec.Command
	if s.node != nil {
		command = s.node.Command
	}
	out, err := command("redis-benchmark", args...).Output()
	if err != nil {
		must.Failf("redis-benchmark: %w", err)
	}
	after := s.cpu()
	rows, err := csv.NewReader(strings.NewReader(string(out))).ReadAll()
	if err != nil || len(rows) < 2 || len(rows[1]) < 7 {
		must.Failf("redis-benchmark said %q: %w", out, err)
	}
	f := figures{cpu: (after - before).Seconds() / float64(requests) * 100_000}
	f.rate = must.Get(strconv.ParseFloat(rows[1][1], 64))
	f.p99 = must.Get(strconv.ParseFloat(rows[1][6], 64))
	return f
}

// runServer is the server's process: mode is memory or disk, then port and directory.
func runServer(ctx context.Context, arg string) {
	mode, rest, _ := strings.Cut(arg, ":")
	port, dir, _ := strings.Cut(rest, ":")
	var connect func(*keyspace.Space) (session.Log, error)
	if mode == "disk" {
		connect = func(space *keyspace.Space) (session.Log, error) {
			return raftgroup.Start(raftgroup.Config{ID: 1, Voters: []uint64{1}, Dir: filepath.Join(dir, "1"), Space: space})
		}
	}
	s := must.Get(session.New(session.Config{}))
	must.Do(s.Open(session.Service{Name: "bench", Passwords: []string{password}}, connect))
	must.Get(s.Listen(ctx, "127.0.0.1:"+port))
	<-ctx.Done()
}
