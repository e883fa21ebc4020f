// Package provision is the transport of `holdfast node add`. It connects to a machine with the
// user's own ssh program, becomes root, uploads the binary if the machine has none, and calls that
// binary over the same connection.
//
// One connection per machine does everything, so the user authenticates once. Join tokens and sudo
// passwords travel on its standard input and never appear in a command line.
package provision

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"debug/elf"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Program is where an uploaded binary is installed.
const Program = "/usr/local/bin/holdfast"

// Config says how to reach machines.
type Config struct {
	// SSH holds options for ssh, such as "-i" and a file name.
	SSH []string
	// Password asks the user for the sudo password on destination. It is nil if nobody can be asked.
	Password func(ctx context.Context, destination string) (string, error)
	// Stderr, if not nil, receives the messages of ssh while a login is slow. They may ask the user to
	// touch a key or to visit a URL.
	Stderr io.Writer
}

// Host is a root session on a machine. Call Start once, then the methods that call the binary, then
// Close. It is not safe for concurrent use.
type Host struct {
	Destination string // as given to ssh
	Arch        string // as GOARCH
	Installed   string // path of the machine's own holdfast binary, or ""

	ssh    *exec.Cmd
	in     io.WriteCloser
	out    *bufio.Reader
	stderr tail
}

// marker starts each line that the session prints for Host. Login scripts may print other lines.
const marker = "holdfast-provision"

// maxLine limits a line of the protocol, in bytes.
const maxLine = 1 << 20

// architectures maps the output of uname -m to GOARCH.
var architectures = map[string]string{"x86_64": "amd64", "aarch64": "arm64"}

// Connect opens a root session on destination, which has any form that ssh accepts. It changes
// nothing there. The session ends with ctx.
//
// It returns ErrUnavailable if ssh fails, ErrUnsupported if the machine cannot be a node, and
// ErrForbidden if the user cannot become root.
func Connect(ctx context.Context, destination string, cfg Config) (*Host, error) {
	// For each option ssh uses the first value, so the user's come first.
	args := slices.Concat(cfg.SSH, []string{
		"-T", "-a", "-x", "-C", "-o", "ClearAllForwardings=yes", "-o", "ConnectTimeout=20", "-o", "ServerAliveInterval=15", "--", destination, "sh",
	})
	h := &Host{Destination: destination, ssh: exec.CommandContext(ctx, "ssh", args...)}
	h.ssh.Stderr = &h.stderr
	h.ssh.WaitDelay = time.Second // a persistent master connection keeps standard error open
	in, err := h.ssh.StdinPipe()
	if err != nil {
		return nil, err
	}
	out, err := h.ssh.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := h.ssh.Start(); err != nil {
		return nil, holdfast.Errorf(holdfast.ErrUnsupported, "run ssh: %w: install an OpenSSH client", err)
	}
	h.in, h.out = in, bufio.NewReaderSize(out, maxLine)
	if err := h.probe(ctx, cfg); err != nil {
		h.Close()
		return nil, err
	}
	return h, nil
}

// probe checks that the machine can be a node, and becomes root.
func (h *Host) probe(ctx context.Context, cfg Config) error {
	stop := h.stderr.showAfter(2*time.Second, cfg.Stderr)
	facts, err := h.shell(`echo ` + marker + ` "$(uname -s)" "$(uname -m)" "$(id -u)" "$(test -d /run/systemd/system && echo systemd || echo other)"`)
	stop()
	if err != nil {
		return err
	}
	var system, machine, uid, init string
	if _, err := fmt.Sscan(facts, &system, &machine, &uid, &init); err != nil {
		return fmt.Errorf("unexpected reply from the shell: %.200q", facts)
	}
	if h.Arch = architectures[machine]; system != "Linux" || h.Arch == "" {
		return holdfast.Errorf(holdfast.ErrUnsupported, "the machine runs %.40s on %.40s; a node needs Linux on x86_64 or aarch64", system, machine)
	}
	if init != "systemd" {
		return holdfast.Errorf(holdfast.ErrUnsupported, "the machine does not run systemd: copy the binary there and run `holdfast agent` under its init system")
	}
	if uid != "0" {
		if err := h.sudo(ctx, cfg); err != nil {
			return err
		}
	}
	h.Installed, err = h.shell(`PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin; echo ` + marker + ` "$(command -v holdfast)"`)
	return err
}

// sudo replaces the user's shell with a root shell.
func (h *Host) sudo(ctx context.Context, cfg Config) error {
	state, err := h.shell(`if ! command -v sudo >/dev/null; then s=missing; elif sudo -n true </dev/null; then s=ok; else s=password; fi; echo ` + marker + ` $s`)
	switch {
	case err != nil:
		return err
	case state == "missing":
		return holdfast.Errorf(holdfast.ErrForbidden, "the user is not root and sudo is not installed: connect as root, or install sudo")
	case state != "ok" && cfg.Password == nil:
		h.Close()
		return holdfast.Errorf(holdfast.ErrForbidden, "the user cannot run sudo without a password (%s): connect as root, or run this command in a terminal to enter the password", h.stderr.String())
	case state != "ok":
		password, err := cfg.Password(ctx, h.Destination)
		if err != nil {
			return err
		}
		h.stderr.reset()
		// printf is built into the shell. sudo remembers the authentication for the shell's other children.
		if _, err := h.shell(`printf '%s\n' ` + quote(password) + ` | sudo -S -p '' -v || exit; echo ` + marker); err != nil {
			return holdfast.Errorf(holdfast.ErrForbidden, "sudo failed: %s", h.stderr.String())
		}
	}
	if _, err := h.shell(`sudo -n sh -c 'echo ` + marker + `; exec sh'; exit`); err != nil {
		return holdfast.Errorf(holdfast.ErrForbidden, "sudo failed: %s", h.stderr.String())
	}
	return nil
}

// uploadScript stores %[1]d bytes of standard input in a temporary directory and runs them. The
// directory is next to Program, because /tmp may be mounted noexec. The script is one line that
// always exits, so the shell never interprets a part of the binary.
const uploadScript = `mkdir -p /usr/local/bin && dir=$(mktemp -d /usr/local/bin/.holdfast-XXXXXX) || exit; ` +
	`trap 'rm -rf "$dir"' EXIT; trap exit HUP PIPE TERM; echo ` + marker + `; ` +
	`head -c %[1]d >"$dir/holdfast" && test "$(wc -c <"$dir/holdfast")" = %[1]d && chmod 755 "$dir/holdfast" && "$dir/holdfast" agent provision --uploaded; exit`

// Start runs holdfast on the machine. If binary is nil, it runs the installed one. Otherwise it
// uploads binary, which Close deletes unless Install has succeeded.
func (h *Host) Start(binary *Binary) error {
	if binary == nil {
		_, err := h.shell(quote(h.Installed) + " agent provision; exit")
		return err
	}
	if _, err := h.shell(fmt.Sprintf(uploadScript, binary.Size)); err != nil {
		return err
	}
	if _, err := io.Copy(h.in, io.NewSectionReader(binary.file, 0, binary.Size)); err != nil {
		return fmt.Errorf("upload the binary: %w", h.failure())
	}
	if _, err := h.reply(); err != nil {
		return fmt.Errorf("start the uploaded binary: %w", err)
	}
	return nil
}

// shell sends one line and returns the reply. Nothing more is sent before the reply, because a shell
// reads ahead and would consume input that is meant for the program that it starts.
func (h *Host) shell(line string) (string, error) {
	if _, err := io.WriteString(h.in, line+"\n"); err != nil {
		return "", h.failure()
	}
	return h.reply()
}

// reply returns the text after the next marker.
func (h *Host) reply() (string, error) {
	for {
		line, err := h.out.ReadSlice('\n')
		if err != nil {
			return "", h.failure()
		}
		if _, text, ok := bytes.Cut(line, []byte(marker)); ok {
			return printable(string(bytes.TrimSpace(text))), nil
		}
	}
}

// failure ends a broken session and returns what ssh or the remote side reported.
func (h *Host) failure() error {
	h.Close()
	return holdfast.Errorf(holdfast.ErrUnavailable, "%s", cmp.Or(h.stderr.String(), "the ssh connection was closed"))
}

// closeTimeout is how long Close waits for the remote side to clean up.
const closeTimeout = 10 * time.Second

// Close ends the session. It may be called more than once.
func (h *Host) Close() {
	if h.ssh.ProcessState != nil {
		return
	}
	h.in.Close()
	kill := time.AfterFunc(closeTimeout, func() { _ = h.ssh.Process.Kill() })
	defer kill.Stop()
	_ = h.ssh.Wait() // failures are reported by the call that they interrupt
}

// Hostname returns the host name or address that ssh connects to for destination, after applying
// the user's ssh configuration.
func Hostname(ctx context.Context, destination string, cfg Config) (string, error) {
	out, err := exec.CommandContext(ctx, "ssh", slices.Concat(cfg.SSH, []string{"-G", "--", destination})...).Output()
	if err != nil {
		return "", fmt.Errorf("read the ssh configuration: %w", err)
	}
	for line := range strings.Lines(string(out)) {
		if name, ok := strings.CutPrefix(line, "hostname "); ok {
			return strings.TrimSpace(name), nil
		}
	}
	return "", errors.New("ssh -G printed no host name")
}

// quote quotes a word for a POSIX shell.
func quote(word string) string { return "'" + strings.ReplaceAll(word, "'", `'\''`) + "'" }

// printable removes control characters other than newlines, so that a machine cannot control the
// user's terminal.
func printable(text string) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsControl(r) && r != '\n' {
			return -1
		}
		return r
	}, text)
}

// tail keeps the end of what is written to it.
type tail struct {
	mu   sync.Mutex
	text []byte
	show io.Writer // also receives the text, if not nil
}

func (t *tail) Write(p []byte) (int, error) {
	const keep = 2 << 10
	t.mu.Lock()
	defer t.mu.Unlock()
	t.text = append(t.text, p...)
	t.text = t.text[max(0, len(t.text)-keep):]
	if t.show != nil {
		fmt.Fprint(t.show, printable(string(p)))
	}
	return len(p), nil
}

// showAfter copies the text, old and new, to w from delay on and until stop is called.
func (t *tail) showAfter(delay time.Duration, w io.Writer) (stop func()) {
	timer := time.AfterFunc(delay, func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		if t.show = w; w != nil {
			fmt.Fprint(w, printable(string(t.text)))
		}
	})
	return func() {
		timer.Stop()
		t.mu.Lock()
		defer t.mu.Unlock()
		t.show, w = nil, nil
	}
}

func (t *tail) reset() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.text = nil
}

func (t *tail) String() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return strings.TrimSpace(printable(string(t.text)))
}

// Binary is a Linux executable to upload.
type Binary struct {
	Arch string // as GOARCH
	Size int64  // in bytes
	file *os.File
}

// OpenBinary opens the executable at path. It returns ErrInvalid unless the file is a Linux
// executable for a supported architecture. The caller closes it.
func OpenBinary(path string) (*Binary, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, holdfast.Errorf(holdfast.ErrInvalid, "%w", err)
	}
	b := &Binary{file: file}
	if exe, err := elf.NewFile(file); err == nil {
		b.Arch = map[elf.Machine]string{elf.EM_X86_64: "amd64", elf.EM_AARCH64: "arm64"}[exe.Machine]
	}
	if b.Size, err = file.Seek(0, io.SeekEnd); err != nil || b.Arch == "" {
		file.Close()
		return nil, holdfast.Errorf(holdfast.ErrInvalid, "%s is not a Linux executable for amd64 or arm64", path)
	}
	return b, nil
}

// Close closes the file.
func (b *Binary) Close() error { return b.file.Close() }
