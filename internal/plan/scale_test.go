package plan_test

import (
	"slices"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/plan"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// TestScaleDownStopsCheapestReplicas scales a service from four replicas to two.
func TestScaleDownStopsCheapestReplicas(t *testing.T) {
	volume := []holdfast.Mount{{Type: "volume", Source: "data", Target: "/data"}}
	for _, tt := range []struct {
		name string
		kind holdfast.Kind
		data []holdfast.Mount
		want [2]int // slots that stay
	}{
		{"stateless", holdfast.Stateless, nil, [2]int{1, 4}},
		{"stateful, its sessions are elsewhere", holdfast.Stateful, nil, [2]int{1, 4}},
		{"stateful with volumes: slots have an identity", holdfast.Stateful, volume, [2]int{1, 2}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			w := newWorld(t)
			w.put(&holdfast.Node{ID: "a", Name: "a"})
			w.deploy(holdfast.Deployment{Name: "shop", Volumes: map[string]holdfast.Volume{"data": {Name: "data"}}, Services: []holdfast.Spec{{
				Name: "web", Kind: tt.kind, Mode: holdfast.Replicated, Replicas: 4, Image: "web:1", Mounts: tt.data,
				Scale:   &holdfast.Scale{Min: 1, Max: 9},
				Restart: holdfast.Restart{Condition: "any"}, Update: holdfast.Update{Order: "start-first", Parallelism: 1},
			}}})
			w.plan()
			for slot := 1; slot <= 4; slot++ {
				w.ready(w.replica("web", slot))
			}
			w.plan()
			spare := []string{w.replica("web", 3).ID, w.replica("web", 2).ID, w.replica("web", 4).ID}
			actions, err := plan.Autoscale(w.snap(), "shop", "web", holdfast.AutoscaleStatus{Replicas: 2, Reason: "less load", Spare: spare, Changed: w.now.Add(time.Second)})
			if err != nil {
				t.Fatal(err)
			}
			w.apply(actions)
			w.plan()
			var stay []int
			for _, r := range w.snap().Replicas.All("") {
				if r.Desired == holdfast.Run {
					stay = append(stay, r.Slot)
				}
			}
			if len(stay) != 2 || stay[0] != tt.want[0] || stay[1] != tt.want[1] {
				t.Errorf("slots %v stay, want %v", stay, tt.want)
			}
		})
	}
}

// TestScaleDownKeepsSpread scales down a service whose cheapest replicas are all on one node or in
// one zone.
func TestScaleDownKeepsSpread(t *testing.T) {
	for _, tt := range []struct {
		name  string
		zones [3]string
		left  int
		want  []string // nodes of those that stay
	}{
		{"over nodes", [3]string{}, 3, []string{"a", "b", "c"}},
		{"over zones first", [3]string{"x", "x", "y"}, 2, []string{"a", "c"}},
		{"a node's cheapest goes", [3]string{}, 5, []string{"a", "a", "b", "b", "c"}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			w := newWorld(t)
			for i, id := range []string{"a", "b", "c"} {
				w.put(&holdfast.Node{ID: id, Name: id, Labels: map[string]string{"zone": tt.zones[i]}})
			}
			w.deploy(holdfast.Deployment{Name: "shop", Services: []holdfast.Spec{{
				Name: "web", Kind: holdfast.Stateless, Mode: holdfast.Replicated, Replicas: 6, Image: "web:1", Scale: &holdfast.Scale{Min: 1, Max: 9},
				Restart: holdfast.Restart{Condition: "any"}, Update: holdfast.Update{Order: "start-first", Parallelism: 1},
			}}})
			w.settle()
			var spare []string // those of c first, then those of b
			for _, node := range []string{"c", "b", "a"} {
				for id, r := range w.snap().Replicas.All("") {
					if r.Node == node {
						spare = append(spare, id)
					}
				}
			}
			actions, err := plan.Autoscale(w.snap(), "shop", "web", holdfast.AutoscaleStatus{Replicas: tt.left, Reason: "less load", Spare: spare, Changed: w.now})
			if err != nil {
				t.Fatal(err)
			}
			w.apply(actions)
			w.plan()
			var stay []string
			for id, r := range w.snap().Replicas.All("") {
				if r.Desired == holdfast.Run {
					stay = append(stay, r.Node)
					if id == spare[0] && tt.left == 5 {
						t.Errorf("%s stays, which costs least", id)
					}
				}
			}
			if slices.Sort(stay); !slices.Equal(stay, tt.want) {
				t.Errorf("those on %v stay, want on %v", stay, tt.want)
			}
		})
	}
}

// TestManualScaleSticks manually sets the count that the autoscaler had chosen.
func TestManualScaleSticks(t *testing.T) {
	for _, n := range []int{0, 3} {
		w := newWorld(t)
		w.put(&holdfast.Node{ID: "a", Name: "a"})
		w.deploy(holdfast.Deployment{Name: "shop", Services: []holdfast.Spec{{
			Name: "web", Kind: holdfast.Stateless, Mode: holdfast.Replicated, Replicas: 1, Image: "web:1", Scale: &holdfast.Scale{Max: 9},
		}}})
		autoscale := func(to int) int {
			t.Helper()
			actions, err := plan.Autoscale(w.snap(), "shop", "web", holdfast.AutoscaleStatus{Replicas: to, Reason: "load", Changed: w.now})
			if err != nil {
				t.Fatal(err)
			}
			w.apply(actions)
			return len(actions)
		}
		autoscale(n)
		for _, want := range []int{1, 0} {
			actions, err := plan.Scale(w.snap(), "shop", map[string]int{"web": n})
			if err != nil || len(actions) != want {
				t.Errorf("set to %d: %v, %v; want %d actions", n, actions, err, want)
			}
			w.apply(actions)
		}
		if autoscale(5) != 0 {
			t.Errorf("the load goes before the %d that was asked for", n)
		}
	}
}

// TestReleaseIsVerifiedWithoutLoad deploys releases of a service that has no traffic.
func TestReleaseIsVerifiedWithoutLoad(t *testing.T) {
	w := newWorld(t)
	w.put(&holdfast.Node{ID: "a", Name: "a"})
	release := func(image string) {
		w.deploy(holdfast.Deployment{Name: "shop", Services: []holdfast.Spec{{
			Name: "web", Kind: holdfast.Stateless, Mode: holdfast.Replicated, Replicas: 1, Image: image, Scale: &holdfast.Scale{Max: 9},
			Restart: holdfast.Restart{Condition: "any"}, Update: holdfast.Update{Order: "start-first", Parallelism: 1, FailureAction: "rollback"},
		}}})
		w.plan()
	}
	idle := func() {
		t.Helper()
		actions, err := plan.Autoscale(w.snap(), "shop", "web", holdfast.AutoscaleStatus{Replicas: 0, Reason: "nothing was asked", Changed: w.now})
		if err != nil {
			t.Fatal(err)
		}
		w.apply(actions)
		w.plan()
	}
	web := func() *holdfast.Service {
		s, _ := w.snap().Services.Get("shop/web")
		return s
	}
	release("web:1")
	idle()
	if web().Stable != 0 {
		t.Error("the first release is stable before it has run")
	}
	w.ready(w.replica("web", 1))
	w.plan()
	idle()
	if n := running(w); web().Stable != 1 || n != 0 {
		t.Fatalf("%d replicas of a service that nobody asks; stable is release %d", n, web().Stable)
	}
	release("web:2")
	idle()
	if n := running(w); web().Stable != 1 || n != 1 {
		t.Errorf("%d replicas try release 2; stable is release %d", n, web().Stable)
	}
	w.ready(w.replica("web", 1))
	w.plan()
	w.plan()
	if n := running(w); web().Stable != 2 || n != 1 {
		t.Errorf("%d replicas when release 2 has run, which clients may use; stable is release %d", n, web().Stable)
	}
	idle()
	if n := running(w); web().Stable != 2 || n != 0 {
		t.Errorf("%d replicas after release 2 has run; stable is release %d", n, web().Stable)
	}
}

func running(w *world) (n int) {
	for _, r := range w.snap().Replicas.All("") {
		if r.Desired == holdfast.Run {
			n++
		}
	}
	return n
}
