package main

import (
	"context"
	"encoding/csv"
	"errors"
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

func startRedis(flags []string) (*server, error) {
	return start("", "", func(port, dir string) *exec.Cmd {
		return exec.Command("redis-server", append([]string{"--port", port, "--dir", dir, "--bind", "127.0.0.1", "--save", ""}, flags...)...)
	})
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
	s.host, s.pids = "127.0.0.1", []int{s.process.Process.Pid}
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
	_ = s.process.Process.Kill()
	_ = s.process.Wait()
}

// cpu is the processor time that the server has used, its replicas included.
func (s *server) cpu() (all time.Duration, err error) {
	for _, pid := range s.pids {
		stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
		if err != nil {
			return 0, err
		}
		_, rest, _ := strings.Cut(string(stat), ") ")
		var user, system time.Duration
		if _, err := fmt.Sscan(strings.Join(strings.Fields(rest)[11:13], " "), &user, &system); err != nil {
			return 0, err
		}
		all += (user + system) * 10 * time.Millisecond
	}
	return all, nil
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
		"-h", s.host, "-p", s.port, "-t", test, "-n", fmt.Sprint(requests), "-c", fmt.Sprint(clients), "-P", fmt.Sprint(pipeline),
		"-d", "500", "-r", "100000", "--csv",
	}
	if s.password != "" {
		args = append(args, "-a", s.password)
	}
	before, err := s.cpu()
	if err != nil {
		return figures{}, err
	}
	command := exec.Command
	if s.node != nil {
		command = s.node.Command
	}
	out, err := command("redis-benchmark", args...).Output()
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

// runServer is the server's process: mode is memory or disk, then port and directory.
func runServer(ctx context.Context, arg string) error {
	mode, rest, _ := strings.Cut(arg, ":")
	port, dir, _ := strings.Cut(rest, ":")
	var connect func(*keyspace.Space) (session.Log, error)
	if mode == "disk" {
		connect = func(space *keyspace.Space) (session.Log, error) {
			return raftgroup.Start(raftgroup.Config{ID: 1, Voters: []uint64{1}, Dir: filepath.Join(dir, "1"), Space: space})
		}
	}
	s, err := session.New(session.Config{})
	if err != nil {
		return err
	}
	if err := s.Open(session.Service{Name: "bench", Passwords: []string{password}}, connect); err != nil {
		return err
	}
	if _, err := s.Listen(ctx, "127.0.0.1:"+port); err != nil {
		return err
	}
	<-ctx.Done()
	return nil
}
