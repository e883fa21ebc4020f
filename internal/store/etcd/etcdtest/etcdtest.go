// Package etcdtest runs Debian's etcd as an external server for tests.
package etcdtest

import (
	"bufio"
	"encoding/json"
	"io"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
)

// Config configures a test etcd. The zero value uses etcd's defaults on a loopback port.
type Config struct {
	Host     string        // listen address; default 127.0.0.1
	TLS      *Certificates // if set, clients must present a certificate from this CA
	MaxOps   int           // per transaction; default etcd's
	MaxBytes int           // per transaction; default etcd's
}

// Server is a running single-member etcd.
type Server struct {
	Addr string // HOST:PORT
	cmd  *exec.Cmd
}

// Start starts an etcd that stops with the test. The caller declares it with testenv.Program.
func Start(t testing.TB, cfg Config) *Server {
	t.Helper()
	host, scheme := cfg.Host, "http"
	if host == "" {
		host = "127.0.0.1"
	}
	const peers = "http://127.0.0.1:0" // unused
	args := []string{
		"--name", "external", "--data-dir", filepath.Join(t.TempDir(), "etcd"), "--initial-cluster", "external=" + peers,
		"--listen-peer-urls", peers, "--initial-advertise-peer-urls", peers, "--logger", "zap", "--log-level", "info",
		"--heartbeat-interval", "10", "--election-timeout", "100", // single member
	}
	if cfg.TLS != nil {
		scheme = "https"
		args = append(args, "--client-cert-auth", "--trusted-ca-file", cfg.TLS.CAFile, "--cert-file", cfg.TLS.CertFile, "--key-file", cfg.TLS.KeyFile)
	}
	if cfg.MaxOps > 0 {
		args = append(args, "--max-txn-ops", strconv.Itoa(cfg.MaxOps))
	}
	if cfg.MaxBytes > 0 {
		args = append(args, "--max-request-bytes", strconv.Itoa(cfg.MaxBytes))
	}
	clients := scheme + "://" + host + ":0"
	s := &Server{cmd: exec.Command("etcd", append(args, "--listen-client-urls", clients, "--advertise-client-urls", clients)...)}
	log, err := s.cmd.StderrPipe()
	if err == nil {
		err = s.cmd.Start()
	}
	if err != nil {
		t.Fatalf("start etcd (is Debian's package etcd-server there?): %v", err)
	}
	t.Cleanup(s.Stop)
	var said []string
	for lines := bufio.NewScanner(log); lines.Scan(); {
		said = append(said, lines.Text())
		var line struct{ Msg, Address string }
		if json.Unmarshal(lines.Bytes(), &line) == nil && strings.HasPrefix(line.Msg, "serving client traffic") {
			s.Addr = line.Address
			go io.Copy(io.Discard, log) //nolint:errcheck // until it ends
			return s
		}
	}
	t.Fatalf("etcd exited: %s", strings.Join(said, "\n"))
	return nil
}

// Stop kills the server. It is idempotent.
func (s *Server) Stop() {
	if s.cmd.ProcessState == nil {
		_ = s.cmd.Process.Kill()
		_ = s.cmd.Wait()
	}
}
