package imagecopy

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func TestNodesTakeTurnsForMissingCopies(t *testing.T) {
	const ref = "example.com/web:1@sha256:0123456789abcdef0123"
	has := func(node string) any {
		return &holdfast.NodeHealth{Node: node, Images: holdfast.ImageStatus{Stored: []string{ID(ref)}}}
	}
	release := func(archs ...string) any {
		return &holdfast.Release{App: "shop", Service: "web", Number: 1, Spec: holdfast.Spec{Image: ref, Architectures: archs}}
	}
	arm := &holdfast.Node{ID: "d", Arch: "arm64"}
	for name, tt := range map[string]struct {
		state []any
		want  []time.Duration // of the nodes b, c and d, sorted
	}{
		"one copy":          {nil, []time.Duration{0, turn, 2 * turn}},
		"two copies":        {[]any{has("b")}, nil},
		"its node is dead":  {[]any{&holdfast.NodeStatus{Node: "a", Liveness: holdfast.Dead}}, []time.Duration{0, 0, turn}},
		"two architectures": {[]any{has("b"), arm, release("amd64", "arm64")}, []time.Duration{0}},
		"cannot run it":     {[]any{has("b"), arm, release("amd64")}, nil},
		"a former release":  {[]any{&holdfast.Service{App: "shop", Name: "web", Release: 2, Stable: 2}}, nil},
		"Kubernetes":        {[]any{&holdfast.Node{ID: "a", Pod: true}}, nil},
		"a replicated volume": {[]any{
			has("b"), &holdfast.App{Name: "shop"},
			&holdfast.Release{App: "shop", Service: "web", Number: 1, Spec: holdfast.Spec{Image: ref, Mounts: []holdfast.Mount{{Type: "volume", Source: "data"}}}},
			&holdfast.ReplicatedVolume{Database: holdfast.Database{Volume: "data", ID: "1", Members: []holdfast.DatabaseMember{{Node: "c"}}}},
		}, []time.Duration{0}},
	} {
		state := []any{&holdfast.Service{App: "shop", Name: "web", Release: 1}, release(), has("a")}
		for id := range strings.SplitSeq("abcd", "") {
			state = append(state, &holdfast.Node{ID: id, Arch: "amd64"})
		}
		snap := store.NewSnapshot(1, append(state, tt.state...)...)
		var got []time.Duration
		for id, n := range snap.Nodes.All("") {
			_, stored := snap.Health.Get(id)
			if delay, ok := Delays(snap, n, func(string) bool { return stored })[ref]; ok {
				got = append(got, delay)
			}
		}
		if slices.Sort(got); !slices.Equal(got, tt.want) {
			t.Errorf("%s: delays %v, want %v", name, got, tt.want)
		}
	}
}
