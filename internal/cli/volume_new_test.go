package cli

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/volume"
)

func TestVolumeCreate(t *testing.T) {
	r := newRig(t)
	for range 2 { // idempotent, as in Docker: scripts run it every time
		if out := r.ok("volume", "create", "shared", "--label", "a=b"); out != "shared\n" {
			t.Errorf("create printed %q", out)
		}
	}
	v, err := r.agent.Client.Volume(t.Context(), "shared")
	if err != nil || v.Labels["a"] != "b" {
		t.Errorf("made %+v, %v", v, err)
	}
}

func TestVolumeImportOfADirectory(t *testing.T) {
	r := newRig(t)
	data := filepath.Join("shop_db", "_data")
	if err := errors.Join(os.MkdirAll(data, 0o755), os.WriteFile(filepath.Join(data, "f"), []byte("kept"), 0o600)); err != nil {
		t.Fatal(err)
	}
	r.ok("volume", "import", "shop_db", data)
	var packed bytes.Buffer
	if err := volume.Pack(t.Context(), data, &packed); err != nil {
		t.Fatal(err)
	}
	if v, err := r.agent.Client.Volume(t.Context(), "shop_db"); err != nil || v.SizeBytes != int64(packed.Len()) {
		t.Errorf("it got %+v, %v; want %d bytes", v, err, packed.Len())
	}
	if got := r.run("volume", "import", "other", "shop_db"); got.code != command.ExitUsage ||
		lastMessage(got.errout) != "import: shop_db is where Docker keeps a volume; the volume's data is in shop_db/_data" {
		t.Errorf("the directory above: exit code %d: %s", got.code, got.errout)
	}
}
