package provision

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// fakeRemote makes ssh start a local shell whose PATH has only the given scripts and sh.
func fakeRemote(t *testing.T, scripts map[string]string) {
	t.Helper()
	dir := t.TempDir()
	all := map[string]string{
		// The shell's test is built in, so a function replaces it for the first line.
		"ssh":   `echo Welcome; test() { [ "$SYSTEMD" != no ]; }; read -r line; eval "$line"; exec /bin/sh`,
		"uname": `case $1 in -s) echo Linux;; *) echo aarch64;; esac`,
		"id":    `echo 1000`,
		"true":  `exit 0`,
		"sh":    `exec /bin/sh "$@"`,
	}
	for name, script := range scripts {
		all[name] = script
	}
	for name, script := range all {
		if err := os.WriteFile(filepath.Join(dir, name), []byte("#!/bin/sh\n"+script+"\n"), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	t.Setenv("PATH", dir)
}

func TestConnect(t *testing.T) {
	const password = `it's $x "\`
	// This sudo remembers an authentication in the file $0.ok.
	const sudo = `case $1 in
		-S) read -r p; [ "$p" = "$WANT" ] && : >"$0.ok" || { echo 'Sorry, try again.' >&2; exit 1; };;
		*) [ -e "$0.ok" ] && shift && exec "$@";;
		esac`
	t.Setenv("WANT", password)
	for _, tt := range []struct {
		name     string
		scripts  map[string]string
		systemd  string
		password string
		kind     error
		text     string
	}{
		{name: "root", scripts: map[string]string{"id": "echo 0"}},
		{name: "sudo with a password", scripts: map[string]string{"sudo": sudo}, password: password},
		{name: "wrong password", scripts: map[string]string{"sudo": sudo}, password: "guess", kind: holdfast.ErrForbidden, text: "Sorry, try again."},
		{name: "nobody to ask", scripts: map[string]string{"sudo": sudo}, kind: holdfast.ErrForbidden, text: "without a password"},
		{name: "no sudo", kind: holdfast.ErrForbidden, text: "sudo is not installed"},
		{name: "no systemd", systemd: "no", kind: holdfast.ErrUnsupported, text: "does not run systemd"},
		{name: "32 bits", scripts: map[string]string{"uname": `case $1 in -s) echo Linux;; *) echo armv7l;; esac`}, kind: holdfast.ErrUnsupported, text: "Linux on armv7l"},
		{name: "ssh fails", scripts: map[string]string{"ssh": "printf 'No route\\033 to host' >&2; exit 255"}, kind: holdfast.ErrUnavailable, text: "No route to host"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			fakeRemote(t, tt.scripts)
			t.Setenv("SYSTEMD", tt.systemd)
			var cfg Config
			if tt.password != "" {
				cfg.Password = func(context.Context, string) (string, error) { return tt.password, nil }
			}
			h, err := Connect(t.Context(), "host", cfg)
			if !errors.Is(err, tt.kind) || err != nil && !strings.Contains(err.Error(), tt.text) {
				t.Fatalf("got %v, want %v with %q", err, tt.kind, tt.text)
			}
			if err == nil {
				defer h.Close()
				if h.Arch != "arm64" {
					t.Errorf("the architecture is %q", h.Arch)
				}
			}
		})
	}
}

func TestDialRejectsAnotherListener(t *testing.T) {
	var s server
	defer s.stopListening()
	if err := s.listen(Target{"127.0.0.1:0", "ours"}); err != nil {
		t.Fatal(err)
	}
	address := s.listener.Addr().String()
	for greeting, ok := range map[string]bool{"ours": true, "": true, "else": false} {
		if err := (Target{address, greeting}).Dial(t.Context()); (err == nil) != ok {
			t.Errorf("expecting %q: %v", greeting, err)
		}
	}
	if _, err := s.handle(t.Context(), request{Listen: &Target{Address: "127.0.0.1:0"}}); err != nil {
		t.Fatal(err)
	}
	address = s.listener.Addr().String()
	s.machine = refusing{}
	s.handle(t.Context(), request{Install: &Setup{}})
	if conn, err := net.Dial("tcp", address); err == nil {
		conn.Close()
		t.Error("the port is still open when the agent starts")
	}
}

func TestOpenBinaryRejectsOtherFiles(t *testing.T) {
	for _, path := range []string{"provision_test.go", "missing", "."} {
		if _, err := OpenBinary(path); !errors.Is(err, holdfast.ErrInvalid) {
			t.Errorf("%s: %v", path, err)
		}
	}
}

// refusing is a Machine that does nothing.
type refusing struct{}

func (refusing) Inspect(context.Context, Setup) (Facts, error) { return Facts{}, holdfast.ErrConflict }
func (refusing) Install(context.Context, Setup) error          { return holdfast.ErrConflict }
func (refusing) AddUser(context.Context, api.UserRequest) (api.UserGrant, error) {
	return api.UserGrant{}, holdfast.ErrConflict
}

func FuzzServe(f *testing.F) {
	f.Add([]byte(`{"inspect":{"flags":["--node=a"]}}` + "\n" + `{"install":{}}` + "\n{}\n"))
	f.Add([]byte(`{"addUser":{"name":`))
	f.Fuzz(func(t *testing.T, in []byte) {
		if lower := bytes.ToLower(in); bytes.Contains(lower, []byte("address")) || bytes.Contains(lower, []byte("listen")) || bytes.ContainsRune(in, '\\') {
			t.Skip("it would use the network")
		}
		Serve(t.Context(), refusing{}, bytes.NewReader(in), io.Discard)
	})
}
