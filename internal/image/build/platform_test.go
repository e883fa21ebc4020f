package build

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

func TestOnlyDebianAndNodeNeedTheClustersPlatform(t *testing.T) {
	debian, node := holdfast.ImageSource{Debian: &holdfast.DebianSource{}}, holdfast.ImageSource{Node: &holdfast.NodeSource{}}
	for i, c := range []struct {
		src      holdfast.ImageSource
		os, arch string
		want     error
	}{
		{debian, "linux", "amd64", nil},
		{debian, "darwin", "amd64", holdfast.ErrUnsupported},
		{debian, "linux", "arm64", holdfast.ErrUnsupported},
		{node, "windows", "amd64", holdfast.ErrUnsupported},
		{holdfast.ImageSource{Build: &holdfast.BuildSource{}}, "darwin", "arm64", nil},
		{holdfast.ImageSource{Go: &holdfast.GoSource{}}, "windows", "amd64", nil},
	} {
		if err := checkHost(c.src, c.os, c.arch, "amd64"); !errors.Is(err, c.want) {
			t.Errorf("case %d, on %s/%s: got %v, want %v", i, c.os, c.arch, err, c.want)
		}
	}
}

func TestDockerPlatform(t *testing.T) {
	for _, c := range [][3]string{{"linux", "amd64", ""}, {"linux", "arm64", "linux/amd64"}, {"darwin", "amd64", "linux/amd64"}} {
		if got := dockerPlatform(c[0], c[1], "amd64"); got != c[2] {
			t.Errorf("on %s/%s: got %q, want %q", c[0], c[1], got, c[2])
		}
	}
}

func TestSiteIsCachedPerArchitecture(t *testing.T) {
	dir, cache := t.TempDir(), t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "index.html"), []byte("hello"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, arch := range []string{"amd64", "arm64"} {
		res, err := Build(t.Context(), holdfast.ImageSource{Ref: "site", Site: &holdfast.SiteSource{Dir: dir}}, Options{CacheDir: cache, Arch: arch})
		if err != nil {
			t.Fatal(err)
		}
		if data, err := os.ReadFile(res.Path); err != nil || !strings.Contains(string(data), `"architecture":"`+arch+`"`) {
			t.Errorf("the image is not for %s (%v)", arch, err)
		}
	}
}
