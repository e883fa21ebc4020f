package subprocess

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// A process that died is restarted immediately, not at the next periodic check.
func TestAProcessThatDiedIsStartedAtOnce(t *testing.T) {
	var ends sync.WaitGroup
	defer ends.Wait()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	started := make(chan *exec.Cmd)
	k := NewWatchdog("sleep", func(ctx context.Context) (int, error) {
		cmd := exec.CommandContext(ctx, "sleep", "1000")
		if err := cmd.Start(); err != nil {
			return 0, err
		}
		ends.Go(func() { _ = cmd.Wait() }) // it is killed
		select {
		case started <- cmd:
		case <-ctx.Done():
		}
		return cmd.Process.Pid, nil
	}, slog.New(slog.DiscardHandler))
	k.every = time.Hour
	kept := make(chan error, 1)
	go func() { kept <- k.Run(ctx) }()
	for range 2 {
		if err := (<-started).Process.Kill(); err != nil {
			t.Fatal(err)
		}
	}
	<-started
	cancel()
	if err := <-kept; !errors.Is(err, context.Canceled) {
		t.Errorf("it ended with %v", err)
	}
}

// A process may die between its response and the start of the watch.
func TestAProcessThatIsGoneAlreadyHasEnded(t *testing.T) {
	cmd := exec.Command("true")
	if err := cmd.Run(); err != nil {
		t.Fatal(err)
	}
	select {
	case <-new(exitWatch).exited(t.Context(), cmd.Process.Pid):
	default:
		t.Error("its end is not seen")
	}
}

// A process that has not responded yet is killed when the agent stops, or when its start times out.
func TestAProcessThatIsBeingStartedEndsWithTheAgent(t *testing.T) {
	for _, c := range []struct {
		why       error
		successor bool
	}{{context.Canceled, false}, {errStartTimeout, false}, {errStartTimeout, true}} {
		ctx, cancel := context.WithCancelCause(t.Context())
		var cmd *exec.Cmd
		child := childForTest(t, func(made *exec.Cmd) error {
			cmd = made
			cmd.Path, cmd.Args = "/bin/sleep", []string{"sleep", "1000"}
			defer cancel(c.why)
			return cmd.Start()
		})
		if _, err := child.start(ctx, c.successor); !errors.Is(err, c.why) {
			t.Fatalf("it ended with %v", err)
		}
		if cmd.ProcessState == nil {
			t.Errorf("process %d still runs", cmd.Process.Pid)
		}
	}
}

func childForTest(t *testing.T, begin func(*exec.Cmd) error) Child {
	dir := t.TempDir()
	return Child{
		Name: "sleep", Client: UnixClient(filepath.Join(dir, "socket")), LogFile: filepath.Join(dir, "log"),
		Log: slog.New(slog.DiscardHandler), StartCmd: begin,
	}
}

// A process that accepts connections but never responds is killed and replaced.
func TestAProcessThatHangsIsReplaced(t *testing.T) {
	const socketEnv = "HOLDFAST_TEST_SOCKET"
	if socket := os.Getenv(socketEnv); socket != "" { // this is the process
		if _, err := net.Listen("unix", socket); err != nil {
			t.Fatal(err)
		}
		fmt.Println("listens")
		_, _ = io.Copy(io.Discard, os.Stdin)
		return
	}
	started := errors.New("started")
	child := childForTest(t, func(*exec.Cmd) error { return started })
	socket := filepath.Join(filepath.Dir(child.LogFile), "socket")
	hung := exec.Command("/proc/self/exe", "-test.run=^"+t.Name()+"$")
	hung.Env = append(os.Environ(), socketEnv+"="+socket)
	in, err := hung.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	defer in.Close()
	out, err := hung.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := hung.Start(); err != nil {
		t.Fatal(err)
	}
	if line, err := bufio.NewReader(out).ReadString('\n'); line != "listens\n" {
		t.Fatal(line, err)
	}
	ended := make(chan error, 1)
	go func() { ended <- hung.Wait() }()
	transport := UnixTransport(socket)
	transport.ResponseHeaderTimeout = time.Millisecond // it never answers
	child.Client.Transport = transport
	if _, err := child.Ensure(t.Context()); !errors.Is(err, started) {
		t.Errorf("got %v", err)
	}
	if err := <-ended; fmt.Sprint(err) != "signal: killed" {
		t.Errorf("it ended with %v", err)
	}
}

func TestWatchdogReportsAProcessUntilItWorks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		results := make(chan error)
		k := NewWatchdog("gateway", func(context.Context) (int, error) { return 0, <-results }, slog.New(slog.DiscardHandler))
		go k.Run(t.Context())
		want := func(when string, problem bool) {
			t.Helper()
			if synctest.Wait(); (k.Problem() != "") != problem {
				t.Errorf("%s, the problem is %q", when, k.Problem())
			}
		}
		time.Sleep(reportAfter / 2)
		want("while it is slow", false)
		time.Sleep(reportAfter)
		want("while it hangs", true)
		results <- errors.New("it exited during startup")
		want("after a failed start", true)
		close(results)
		time.Sleep(2 * reportAfter)
		want("while it works", false)
	})
}
