package session

import (
	"bufio"
	"context"
	"flag"
	"io"
	"net"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"
)

var suiteDir = flag.String("suite", "", "folder of Redis' sources, prepared by scripts/redis-suite")

// suiteUnits are the units of Redis's test suite that cover the store's commands.
var suiteUnits = strings.Fields(`protocol keyspace scan type/string type/incr type/list type/list-2 type/list-3 type/set type/zset type/hash
	type/stream expire multi quit pubsub scripting`)

// Redis's own tests pass, except those listed with a reason in testdata/redis-suite.txt.
func TestRedisSuite(t *testing.T) {
	if *suiteDir == "" {
		t.Skip("Redis' own tests are in its sources, which make run SUITE=redis-suite gets")
	}
	at := authenticated(t, serve(t, nil))
	total := 0
	for _, unit := range suiteUnits {
		passed, failed := runUnit(t, unit, at)
		if total += passed; len(failed) > 0 {
			t.Errorf("unit/%s: %d passed, but not\n\t%s", unit, passed, strings.Join(failed, "\n\t"))
		}
	}
	t.Logf("%d tests passed", total)
}

var suiteLine = regexp.MustCompile(`(?m)^\[(?:\x1b\[[0-9;]*m)?(ok|err|exception)(?:\x1b\[[0-9;]*m)?\]: (.*)$`)

// runUnit runs a unit against the server at at.
func runUnit(t *testing.T, unit, at string) (passed int, failed []string) {
	t.Helper()
	host, port, err := net.SplitHostPort(at)
	if err != nil {
		t.Fatal(err)
	}
	skip, err := filepath.Abs("testdata/redis-suite.txt")
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, "tclsh", "tests/test_helper.tcl", "--host", host, "--port", port, "--single", "unit/"+unit,
		"--durable", "--ignore-encoding", "--ignore-digest", "--no-latency", "--skipfile", skip,
		"--tags", "-needs:debug -needs:repl -needs:save -needs:reset -needs:config-maxmemory -cgroups")
	cmd.Dir = *suiteDir
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // the suite has its clients in processes of their own
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	out, err := cmd.CombinedOutput()
	for _, m := range suiteLine.FindAllSubmatch(out, -1) {
		if string(m[1]) == "ok" {
			passed++
		} else {
			failed = append(failed, string(m[2]))
		}
	}
	if (err != nil || passed == 0) && len(failed) == 0 {
		t.Errorf("unit/%s: %v, %d passed\n%s", unit, err, passed, out)
	}
	return passed, failed
}

// authenticated returns the address of a proxy to addr that sends the password, which the suite
// does not.
func authenticated(t *testing.T, addr string) string {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { ln.Close() })
	go func() {
		for {
			c, err := ln.Accept()
			if err != nil {
				return
			}
			go introduce(c, addr)
		}
	}()
	return ln.Addr().String()
}

func introduce(c net.Conn, addr string) {
	defer c.Close()
	up, err := net.Dial("tcp", addr)
	if err != nil {
		return
	}
	defer up.Close()
	if _, err := io.WriteString(up, "*2\r\n$4\r\nAUTH\r\n$6\r\nsecret\r\n"); err != nil {
		return
	}
	in := bufio.NewReader(up)
	if line, err := in.ReadString('\n'); err != nil || line != "+OK\r\n" {
		return
	}
	go func() {
		io.Copy(up, c)
		up.(*net.TCPConn).CloseWrite()
	}()
	io.Copy(c, in)
}
