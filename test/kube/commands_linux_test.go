package kube

import (
	"bufio"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"net/http/cookiejar"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"
)

// token returns a JWT for testdata/servers.
func token(key []byte) string {
	encode := base64.RawURLEncoding.EncodeToString
	text := encode([]byte(`{"alg":"HS256"}`)) + "." + encode(fmt.Appendf(nil, `{"iss":"tests","exp":%d}`, time.Now().Add(time.Hour).Unix()))
	mac := hmac.New(sha256.New, key)
	mac.Write([]byte(text))
	return text + "." + encode(mac.Sum(nil))
}

// A step is a command or, if it starts with a method, a request.
type step struct {
	line  string
	want  string // regular expression for its output
	code  int
	await bool // repeat it until the output matches
}

func (s site) play(steps []step) {
	s.Helper()
	client := s.client()
	client.Jar, _ = cookiejar.New(nil)
	for _, step := range steps {
		do := func() error {
			if strings.HasPrefix(step.line, "GET ") || strings.HasPrefix(step.line, "POST ") {
				return matches(request(s.Context(), client, step.line), step.want)
			}
			out, code := s.try(step.line)
			if code != step.code {
				return fmt.Errorf("exit code %d, want %d:\n%s", code, step.code, out)
			}
			return matches(out, step.want)
		}
		began := time.Now()
		if step.await {
			eventually(s.T, step.line, do)
		} else if err := do(); err != nil {
			s.Fatalf("%s: %v", step.line, err)
		}
		s.Logf("%5.1fs %.70s", time.Since(began).Seconds(), step.line)
	}
}

// testCommands runs the same commands on either engine.
func testCommands(s site) {
	s = s.app("testdata/servers")
	key, _ := os.ReadFile("testdata/servers/key")
	files := s.TempDir()
	if err := os.WriteFile(filepath.Join(files, "in"), []byte("copied"), 0o600); err != nil {
		s.Fatal(err)
	}
	s.play([]step{
		{line: "plan", want: `web`},
		{line: "up"},
		{line: "plan", want: `(?i)no change|unchanged|up to date`},
		{line: "ps", want: `(\nweb .* yes .*){3}`},
		{line: "GET /web/", want: `^200 1 `, await: true},
		{line: "logs web", want: `(?s)(listening as 1.*){3}`},
		{line: "exec web /server get http://notes:8080/healthz"},
		{line: "exec web /server lookup nowhere.invalid", code: 1, want: `nowhere`},
		{line: "EXIT=7 run --rm --no-deps web", code: 7, want: `told to exit with 7`},
		{line: "cp " + files + "/in notes:/data/file"},
		{line: "cp notes:/data/file " + files + "/out"},

		{line: "GET /web/remember?name=ada", want: `^200`},
		{line: "POST /room/count", want: `^200 1 `},
		{line: "POST /notes/note?text=first", want: `^200`},
		{line: "sessions ls", want: `(?s)room.*web`},
		{line: "kill notes.1"},
		{line: "kill room.1"},
		{line: "kill room.2"},
		{line: "GET /notes/note", want: `^200 first`, await: true},
		{line: "GET /room/count", want: `^200 1 `, await: true},

		{line: "GET /rare/", want: `^401`},
		{line: "GET /rare/ Authorization Bearer " + token([]byte("another key, of at least 32 bytes")), want: `^401`},
		{line: "ps rare", want: `scaled-to-0`, await: true},
		{line: "GET /rare/ Authorization Bearer " + token(key), want: `^200`},

		{line: "scale web=2"},
		{line: "ps web", want: `^.*\n(web .* yes .*\n){2}$`, await: true},
		{line: "VERSION=2 up"},
		{line: "GET /web/", want: `^200 2 `},
		{line: "VERSION=3 EXIT=5 up", code: 6, want: `(?s)rolled back.*told to exit with 5`},
		{line: "GET /web/", want: `^200 2 `},
		{line: "history web", want: `rolled-back`},
		{line: "rollback web 1"},
		{line: "GET /web/", want: `^200 1 `},
		{line: "GET /web/recall?name=ada", want: `^200 :1`},
		{line: "events", want: `replica.failed`},
		{line: "safety", want: `(?s)notes.*everything in`},
		{line: "drill web", want: `, 0 failed`},

		{line: "down"},
		{line: "up notes"},
		{line: "GET /notes/note", want: `^200 first`, await: true},
	})
	s.play(slices.Repeat([]step{{line: "exec -e EXIT=7 notes /server", code: 7, want: `^told to exit with 7\n$`}}, 50)) // Kubernetes loses some exit codes
	if out, err := os.ReadFile(filepath.Join(files, "out")); string(out) != "copied" {
		s.Errorf("cp there and back gives %q, %v", out, err)
	}
	s.checkPortForward()
	s.play([]step{{line: "down -v"}, {line: "up notes"}, {line: "GET /notes/healthz", want: `^200`, await: true}, {line: "GET /notes/note", want: `^404`}})
}

func (s site) checkPortForward() {
	forward := s.cli(s.dir, "port-forward", "notes", "18099:8080")
	out, _ := forward.StdoutPipe()
	forward.Stderr, forward.SysProcAttr = forward.Stdout, &syscall.SysProcAttr{Setpgid: true} // nsenter passes no signal on
	if err := forward.Start(); err != nil {
		s.Fatal(err)
	}
	defer func() { syscall.Kill(-forward.Process.Pid, syscall.SIGINT); forward.Wait() }()
	bufio.NewScanner(out).Scan() // it listens
	client := s.cli(s.dir)
	client.Args = append(client.Args[:len(client.Args)-1], "busybox", "wget", "-Y", "off", "-qO-", "http://127.0.0.1:18099/note")
	if body, err := try(client); body != "first\n" {
		s.Errorf("through port-forward: %q, %v", body, err)
	}
}

func testDatabaseCommands(s site) {
	s = s.app("testdata/bank")
	s.run("up")
	s.run("db shell -- -c", "CREATE TABLE kept AS SELECT 42 AS n")
	s.play([]step{
		{line: "db status", want: `(?s)(standby.*){2}`, await: true},
		{line: "safety", want: `no committed transaction`, await: true},
		{line: "drill db", want: `lost 0 of`},
		{line: "safety", want: `no committed transaction`, await: true},
		{line: "db switchover"},
	})
	s.run("down")
	s.run("up")
	if out := s.run("db shell -- -Atc", "TABLE kept"); strings.TrimSpace(out) != "42" {
		s.Errorf("after down and up, the table has %q", out)
	}
}
