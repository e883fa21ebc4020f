package compose_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/holdfast/holdfast/internal/compose"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func TestPlatformIsLookedUpOnlyWhenNamed(t *testing.T) {
	for _, c := range []struct {
		keys, nodes string
		calls       int
		want        error
	}{
		{"image: web", "linux/arm64", 0, nil},
		{"image: web, platform: linux/arm64", "linux/arm64", 1, nil},
		{"image: web, platform: linux/amd64", "linux/arm64", 1, holdfast.ErrUnsupported},
		{"image: web, platform: linux/amd64", "", 1, nil},
	} {
		calls := 0
		_, err := compose.Load(t.Context(), compose.Options{
			Files: []string{"-"}, Stdin: strings.NewReader("services: {web: {" + c.keys + "}}"),
			Platform: func() string { calls++; return c.nodes },
		})
		if !errors.Is(err, c.want) || calls != c.calls {
			t.Errorf("%s on %q: got %v after %d calls, want %v after %d", c.keys, c.nodes, err, calls, c.want, c.calls)
		}
	}
}
