package volume

import (
	"maps"
	"os"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

func TestSurvey(t *testing.T) {
	dir := t.TempDir()
	if err := os.MkdirAll(dir+"/disk/lost+found", 0o700); err != nil {
		t.Fatal(err)
	}
	if err := unix.Mkfifo(dir+"/fifo", 0o600); err != nil {
		t.Fatal(err)
	}
	want := map[string]holdfast.PathState{
		dir: holdfast.PathPresent, dir + "/fifo": holdfast.PathPresent, dir + "/none": holdfast.PathMissing,
		dir + "/disk": holdfast.PathEmpty, dir + "/disk/lost+found": holdfast.PathEmpty,
	}
	if got, err := Survey(t.Context(), slices.Collect(maps.Keys(want))); err != nil || !maps.Equal(got, want) {
		t.Errorf("got %v, %v; want %v", got, err, want)
	}
}
