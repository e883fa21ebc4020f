package logfile

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// attached returns a log as the process that Attach prepared finds it.
func attached(t *testing.T) (l *Log, path string) {
	t.Helper()
	var cmd exec.Cmd
	path = filepath.Join(t.TempDir(), "a.log")
	release, err := Attach(&cmd, path)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(release)
	return inherit(cmd.Stdin.(*os.File), cmd.Stdout.(*os.File)), path
}

// bounded returns the content of a file that must be within the bound.
func bounded(t *testing.T, path string) string {
	t.Helper()
	data, err := os.ReadFile(path)
	if err != nil || len(data) > Limit+1<<20 {
		t.Fatalf("%s has %d bytes, %v", path, len(data), err)
	}
	return string(data)
}

func TestWriteKeepsTheBoundAndTheLatestLines(t *testing.T) {
	l, path := attached(t)
	var all strings.Builder
	for i := 0; all.Len() < 5*Limit/2; i++ {
		line := fmt.Sprintln(i, strings.Repeat("x", 30_000))
		all.WriteString(line)
		fmt.Fprint(l, line)
	}
	if kept := bounded(t, path+".1") + bounded(t, path); len(kept) < Limit || !strings.HasSuffix(all.String(), "\n"+kept) {
		t.Errorf("the %d bytes that are kept are not the last lines", len(kept))
	}
}

func TestBoundRotatesDirectOutput(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, path := attached(t)
		go l.Bound(t.Context())
		synctest.Wait()
		fmt.Fprint(l.current, strings.Repeat("x", 2*Limit), "end")
		time.Sleep(2 * checkEvery)
		if bounded(t, path) != "" || !strings.HasSuffix(bounded(t, path+".1"), "end") {
			t.Error("the log was not rotated")
		}
	})
}

func TestTheBoundHoldsWhenTheCopyFails(t *testing.T) {
	l, path := attached(t)
	l.previous.Close()
	for range 2 {
		fmt.Fprint(l, strings.Repeat("x", Limit))
	}
	if !strings.HasPrefix(bounded(t, path), "holdfast: rotate log:") {
		t.Error("the log does not tell of the failure")
	}
}

func TestRedirectedFilesAreLeftAlone(t *testing.T) {
	l, path := attached(t)
	input, err := os.Open(path + ".1")
	if err != nil {
		t.Fatal(err)
	}
	defer input.Close()
	if inherit(input, l.current).previous != nil {
		t.Error("a file that is the process's input would be overwritten")
	}
}
