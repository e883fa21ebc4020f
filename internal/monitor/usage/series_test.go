package usage

import (
	"context"
	"encoding/json"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Two members each serve 10 requests per second, of which one fails.
func TestSeriesSurvivesRestartsAndSilentNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		snap := store.NewSnapshot(1, &holdfast.Service{App: "shop", Name: "web"}, &holdfast.Node{ID: "a"}, &holdfast.Node{ID: "b"},
			&holdfast.NodeStatus{Node: "a", Role: holdfast.RoleMember}, &holdfast.NodeStatus{Node: "b", Role: holdfast.RoleMember})
		nodes := map[string]*Series{"a": {}, "b": {}}
		var gatewayStart atomic.Int64 // long ago
		var silent atomic.Bool
		from := Sources{Snapshot: func() *store.Snapshot { return snap }, Routes: func(context.Context) ([]api.RouteUsage, error) {
			n := uint64(time.Now().Unix() - gatewayStart.Load())
			return []api.RouteUsage{{RouteLoad: holdfast.RouteLoad{App: "shop", Service: "web", Classes: [6]uint64{2: 9 * n, 5: n}, Latency: []uint64{2: 9 * n, 8: n}}}}, nil
		}}
		from.Dial = func(ctx context.Context, node string) (net.Conn, error) {
			here, there := net.Pipe()
			if !silent.Load() {
				go nodes[node].Serve(ctx, there, from)
			}
			return here, nil
		}
		at := func(node string) Sources { own := from; own.NodeID = node; return own }
		nodes["b"].SetCurrent([]ServiceUse{{"shop", "web", 0.5, 100}, {"shop", "removed", 1, 1}})
		go nodes["a"].Run(t.Context(), at("a"), func() bool { return true })

		time.Sleep(90*time.Minute + time.Second)
		gatewayStart.Store(time.Now().Unix() - 1)
		time.Sleep(time.Minute)
		samples := nodes["b"].Samples(t.Context(), at("b"), "shop", "web") // b has recorded nothing, as after a restart
		if kept := len(nodes["a"].recorded("shop/web")); len(samples) != keepSamples || kept != keepSamples {
			t.Errorf("%d samples of %d, want %d", len(samples), kept, keepSamples)
		}
		for _, got := range samples {
			if want := (api.Sample{Time: got.Time, Requests: 20, Errors: 2, P50: 0.001, P99: 0.1, Cores: 0.5, Memory: 100}); got != want {
				t.Fatalf("got %+v, want %+v", got, want)
			}
		}

		silent.Store(true)
		time.Sleep(time.Minute)
		silent.Store(false)
		time.Sleep(api.SampleInterval)
		samples = nodes["a"].Samples(t.Context(), at("a"), "shop", "web")
		for _, got := range samples[len(samples)-7:] {
			if got.Requests != 10 {
				t.Errorf("while b is silent, and at its return: %+v", got)
			}
		}
	})
}

// No answer of a node makes a sample that cannot be served.
func FuzzCounters(f *testing.F) {
	f.Add(`{"use":[{"app":"a","service":"s","cores":1e308},{"app":"a","service":"s","cores":1e308}],"routes":[]}`)
	f.Add(`{"routes":[{"app":"a","service":"s","classes":[1,2],"latency":[1,2,3,4,5,6,7,8,9,10,11,12,13,14,15,16,17,18]}]}`)
	snap := store.NewSnapshot(1, &holdfast.Service{App: "a", Name: "s"})
	f.Fuzz(func(t *testing.T, answer string) {
		var c counters
		if json.Unmarshal([]byte(answer), &c) != nil {
			return
		}
		poll := map[string]counters{"n": c}
		if _, err := json.Marshal(sum(snap, poll, poll, time.Time{})); err != nil {
			t.Error(err)
		}
	})
}
