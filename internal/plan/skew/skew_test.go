package skew

import (
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func TestFarFrom(t *testing.T) {
	snap := store.NewSnapshot(1, &holdfast.Node{ID: "a", Version: "1.5.0"}, &holdfast.Node{ID: "b", Version: "1.6.2"},
		&holdfast.Node{ID: "dead", Version: "1.1.0"}, &holdfast.NodeStatus{Node: "dead", Liveness: holdfast.Dead},
		&holdfast.Node{ID: "gone", Version: "1.1.0"}, &holdfast.Principal{Identity: "node/gone", Removed: time.Now()}, &holdfast.Node{ID: "dev"})
	for _, tt := range []struct{ version, except, want string }{
		{"1.6.0", "", ""}, {"1.7.0", "", "a"}, {"1.7.0", "a", ""}, {"1.4.0", "", "b"}, {"2.5.0", "a", "b"}, {"dev", "", ""},
	} {
		got := ""
		if n := TooFar(tt.version, snap, tt.except); n != nil {
			got = n.ID
		}
		if got != tt.want {
			t.Errorf("%s beside %q is too far from %q, want %q", tt.version, tt.except, got, tt.want)
		}
	}
}
