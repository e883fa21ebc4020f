package engine

import (
	"errors"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/holdfast/holdfast/internal/kube/client"
	"github.com/holdfast/holdfast/internal/kube/mirror"
	"github.com/holdfast/holdfast/internal/kube/render"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func TestPruneKeepsClaimsWorkloadsAndWhatIsInUse(t *testing.T) {
	a, cluster := fakeApp(t, nil)
	meta := func(kind, name string) render.Object {
		return &client.Metadata{TypeMeta: metav1.TypeMeta{Kind: kind}, ObjectMeta: metav1.ObjectMeta{Name: name}}
	}
	a.shared = []render.Object{meta("Service", "web")}
	a.rendered = map[renderKey]*rendered{{}: {needs: []render.Object{meta("Secret", "of-a-starting-pod")}}}
	state := mirror.State{Pods: map[string]*mirror.Pod{"web": {Uses: []string{"Secret/of-a-pod"}}}}
	err := a.prune(t.Context(), state, map[client.Ref]object{
		a.ref(claimKind, "unused"):           {},
		a.ref(render.StatefulSet, "db"):      {},
		a.ref(render.Job, "migrate"):         {},
		a.ref(render.Deployment, "web"):      {uses: []string{"ConfigMap/of-a-template"}},
		a.ref("ConfigMap", "of-a-template"):  {},
		a.ref("ConfigMap", "of-a-pod"):       {}, // the pod uses a Secret of that name
		a.ref("Secret", "of-a-pod"):          {},
		a.ref("Secret", "of-a-starting-pod"): {},
		a.ref("Service", "web"):              {},
		a.ref("Service", "removed"):          {},
	})
	if got, want := cluster.written(), "DELETE configmaps/of-a-pod, DELETE services/removed"; err != nil || got != want {
		t.Errorf("got %q and %v, want %q", got, err, want)
	}
}

// A new claim in place of a lost one would start the service without its data.
func TestAClaimIsCreatedOnlyForANewVolume(t *testing.T) {
	wanted, foreign := claimOf("data", "shop_data", "a"), claimOf("data", "", "")
	foreign.Labels = nil
	for name, c := range map[string]struct {
		claims  []client.Metadata
		id      string // in the binding
		want    error
		writes  string
		missing bool
	}{
		"a new volume":         {writes: "POST persistentvolumeclaims"},
		"its claim exists":     {claims: []client.Metadata{wanted}, id: "data"},
		"its claim is gone":    {id: "data", want: holdfast.ErrNotFound, missing: true},
		"someone else's claim": {claims: []client.Metadata{foreign}, want: holdfast.ErrConflict},
	} {
		a, cluster := fakeApp(t, c.claims, &holdfast.VolumeBinding{Volume: "shop_data", Node: "a", ID: c.id})
		err := a.createClaim(t.Context(), &corev1.PersistentVolumeClaim{TypeMeta: wanted.TypeMeta, ObjectMeta: wanted.ObjectMeta})
		if missing := a.State.Snapshot().BindingOn("shop_data", "a").Missing; !errors.Is(err, c.want) || cluster.written() != c.writes || missing != c.missing {
			t.Errorf("%s: error %v, writes %q, missing %t", name, err, cluster.written(), missing)
		}
	}
}

func TestABindingRecordsOnlyItsOwnClaim(t *testing.T) {
	for name, c := range map[string]struct {
		claim    object
		recorded bool
	}{
		"its claim":        {object{uid: "new", volume: "shop_data", node: "a"}, true},
		"being deleted":    {object{uid: "new", volume: "shop_data", node: "a", deleting: true}, false},
		"another member's": {object{uid: "new", volume: "shop_data", node: "b"}, false},
	} {
		a, _ := fakeApp(t, nil, &holdfast.VolumeBinding{Volume: "shop_data", Node: "a", ID: "lost", Missing: true})
		err := a.recordClaims(t.Context(), map[client.Ref]object{a.ref(claimKind, "data"): c.claim})
		if got := a.State.Snapshot().BindingOn("shop_data", "a"); err != nil || (got.ID == "new") != c.recorded || got.Missing == c.recorded {
			t.Errorf("%s: got %+v, %v", name, got, err)
		}
	}
}

// shopRecords returns app shop, whose service db mounts the volume shop_data, followed by more.
func shopRecords(more ...any) []any {
	return append([]any{
		&holdfast.App{Name: "shop", Volumes: map[string]holdfast.Volume{"data": {Name: "shop_data"}}},
		&holdfast.Release{App: "shop", Service: "db", Number: 1, Spec: holdfast.Spec{Mounts: []holdfast.Mount{{Type: "volume", Source: "data", Target: "/data"}}}},
		&holdfast.VolumeOwner{Volume: "shop_data", App: "shop"},
		&holdfast.VolumeBinding{Volume: "shop_data", Node: "a", ID: "data"},
	}, more...)
}

func shopReplica(desired holdfast.Desired) *holdfast.Replica {
	return &holdfast.Replica{ID: "shop-db-1-x", App: "shop", Service: "db", Release: 1, Slot: 1, Node: "a", Desired: desired}
}

func TestRemoveDeletesOnlyTheClaimsOfAnUnusedVolume(t *testing.T) {
	claims := []client.Metadata{claimOf("data", "shop_data", "a"), claimOf("data.2", "shop_data", "b"), claimOf("data2", "shop_data2", "a")}
	const deleted = "DELETE persistentvolumeclaims/data, DELETE persistentvolumeclaims/data.2"
	status := func(state holdfast.State) *holdfast.Status {
		return &holdfast.Status{ID: "shop-db-1-x", Node: "a", State: state}
	}
	for name, c := range map[string]struct {
		volume  string
		records []any
		want    error
		writes  string
	}{
		"unused":                     {"shop_data", nil, nil, deleted},
		"its replica has ended":      {"shop_data", []any{shopReplica(holdfast.Stop), status(holdfast.Stopped)}, nil, deleted},
		"its replica is stopping":    {"shop_data", []any{shopReplica(holdfast.Stop), status(holdfast.Stopping)}, holdfast.ErrConflict, ""},
		"its replica has no pod yet": {"shop_data", []any{shopReplica(holdfast.Run)}, holdfast.ErrConflict, ""},
		"of a stopped database":      {"shop_data", []any{&holdfast.Database{App: "shop", Service: "db", Volume: "shop_data"}}, holdfast.ErrConflict, ""},
		"a prefix of other names":    {"shop_d", nil, holdfast.ErrNotFound, ""},
		"no name":                    {"", []any{shopReplica(holdfast.Run)}, holdfast.ErrInvalid, ""},
	} {
		a, cluster := fakeApp(t, claims, shopRecords(append(c.records, &holdfast.VolumeBinding{Volume: "shop_data2", Node: "a"})...)...)
		err := Volumes{a.Engine}.Remove(t.Context(), c.volume)
		if !errors.Is(err, c.want) || cluster.written() != c.writes {
			t.Errorf("%s: error %v, writes %q", name, err, cluster.written())
		}
		bindings := a.State.Snapshot().VolumeBindings
		_, bound := bindings.Get("shop_data")
		if _, other := bindings.Get("shop_data2"); bound != (c.want != nil) || !other {
			t.Errorf("%s: shop_data has a binding: %t; shop_data2: %t", name, bound, other)
		}
	}
}

func TestAVolumeNeverGetsAnothersData(t *testing.T) {
	for name, c := range map[string]struct {
		app    string
		volume holdfast.Volume
		want   error
	}{
		"the same volume":              {"shop", holdfast.Volume{Name: "shop_data"}, nil},
		"a new volume":                 {"shop", holdfast.Volume{Name: "shop_logs"}, nil},
		"another with the same claim":  {"shop", holdfast.Volume{Name: "data"}, holdfast.ErrConflict},
		"another app's":                {"blog", holdfast.Volume{Name: "shop_data"}, holdfast.ErrConflict},
		"replicas in a class it lacks": {"shop", holdfast.Volume{Name: "shop_data", Replication: &holdfast.Replication{}}, holdfast.ErrConflict},
	} {
		a, _ := fakeApp(t, []client.Metadata{claimOf("data", "shop_data", "a")}, shopRecords()...)
		a.Settings.Options.ReplicatedClass = "replicated"
		err := a.checkVolumes(t.Context(), &holdfast.Deployment{Name: c.app, Volumes: map[string]holdfast.Volume{"data": c.volume}})
		if !errors.Is(err, c.want) {
			t.Errorf("%s: got %v, want %v", name, err, c.want)
		}
	}
}

// A replica that the planner has stopped meanwhile must not become ready.
func TestAStatusIsWrittenOnlyForTheReplicaThatWasObserved(t *testing.T) {
	for name, c := range map[string]struct {
		records []any
		written bool
	}{
		"unchanged": {[]any{shopReplica(holdfast.Run)}, true},
		"stopped":   {[]any{shopReplica(holdfast.Stop)}, false},
		"deleted":   {nil, false},
	} {
		a, _ := fakeApp(t, nil, c.records...)
		observed := &mirror.Replica{Instance: render.Instance{Replica: shopReplica(holdfast.Run)}}
		err := a.State.Update(t.Context(), func(snap *store.Snapshot, tx *store.Tx) error {
			put(snap, tx, mirror.Update{Replica: observed, Status: holdfast.Status{ID: observed.Replica.ID, Node: "a", State: holdfast.Running, Ready: true}})
			return nil
		})
		if _, written := a.State.Snapshot().Statuses.Get(observed.Replica.ID); err != nil || written != c.written {
			t.Errorf("%s: written %t, %v", name, written, err)
		}
	}
}

func TestOnlyANodeThatStoppedReportingIsDown(t *testing.T) {
	for _, c := range []struct {
		condition corev1.NodeCondition
		down      bool
	}{
		{corev1.NodeCondition{Type: corev1.NodeReady, Status: corev1.ConditionTrue}, false},
		{corev1.NodeCondition{Type: corev1.NodeReady, Status: corev1.ConditionFalse}, false},
		{corev1.NodeCondition{Type: corev1.NodeReady, Status: corev1.ConditionUnknown}, true},
		{corev1.NodeCondition{Type: corev1.NodeDiskPressure, Status: corev1.ConditionUnknown}, false},
	} {
		if got := summarizeNode(&corev1.Node{Status: corev1.NodeStatus{Conditions: []corev1.NodeCondition{c.condition}}}); got.Down != c.down {
			t.Errorf("%s is %s: got %+v", c.condition.Type, c.condition.Status, got)
		}
	}
}
