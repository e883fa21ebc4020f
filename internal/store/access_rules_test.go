package store_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/store/mem"
	"github.com/holdfast/holdfast/internal/store/stateview"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// workerRule says what worker w may do with one record. may lists read (all of it), outline (without the word SECRET), create, change
// and delete.
type workerRule struct{ key, value, may string }

// workerRules has the rules of every table. Worker w runs replica a, of release 1 of shop/web. Member m runs replica b, of shop/db.
// Update the threat model in docs/concepts/security.md along with it.
var workerRules = map[string][]workerRule{
	"allocations": {
		{"shop/1", `{"app":"shop","id":"1","request":{"annotations":{"k":"SECRET"}}}`, "read"},
		{"bank/1", `{"app":"bank","id":"1","request":{"annotations":{"k":"SECRET"}}}`, "outline"},
	},
	"apps": {
		{"shop", `{"name":"shop","volumes":{"v":{"driverOpts":{"o":"SECRET"}}}}`, "read"},
		{"bank", `{"name":"bank","volumes":{"v":{"driverOpts":{"o":"SECRET"}}}}`, "outline"},
	},
	"audit": {
		{"1", `{"id":"1","node":"w","who":"uid 0","from":"socket"}`, "create"},
		{"1", `{"id":"1","node":"w","who":"user ada","from":"socket"}`, ""},
		{"1", `{"id":"1","node":"m","who":"uid 0","from":"socket"}`, ""},
	},
	"backups": {
		{"data/w", `{"volume":"data","node":"w"}`, "read create change delete"},
		{"data/w", `{"volume":"data","node":"w","snapshot":"of a volume that it is not to hold"}`, "read change delete"},
		{"data/m", `{"volume":"data","node":"m"}`, "read"},
	},
	"bindings": {
		{"data", `{"volume":"data","node":"w"}`, "read change delete"},
		{"data", `{"volume":"data","node":"m"}`, "read"},
	},
	"databases": {
		{"shop/v", `{"app":"shop","service":"web","volume":"v","primary":"w","password":"SECRET"}`, "read"},
		{"shop/v", `{"app":"shop","service":"db","volume":"v","password":"SECRET"}`, "outline"},
		{"bank/v", `{"app":"bank","service":"web","volume":"v","password":"SECRET"}`, "outline"},
	},
	"drains": {
		{"b/w", `{"replica":"b","node":"w"}`, "read create change delete"},
		{"a/m", `{"replica":"a","node":"m"}`, "read"},
	},
	"events": {
		{"1", `{"id":"1","type":"replica.ready","node":"w","replica":"a","app":"shop","service":"web"}`, "create"},
		{"1", `{"id":"1","type":"images.removed","node":"w"}`, "create"},
		{"1", `{"id":"1","type":"images.removed","node":"m"}`, ""},
		{"1", `{"id":"1","type":"replica.failed","node":"m","replica":"a","app":"shop","service":"web"}`, ""},
		{"1", `{"id":"1","type":"replica.failed","node":"w","replica":"a","app":"bank","service":"web"}`, ""},
		{"1", `{"id":"1","type":"replica.failed","node":"w","replica":"b","app":"shop","service":"db"}`, ""},
		{"1", `{"id":"1","type":"database.promoted","node":"w","replica":"a","app":"shop","service":"web"}`, ""},
		{"1", `{"id":"1","type":"token.made","node":"w"}`, ""},
	},
	"files": {
		{"shop/key/1", `{"app":"shop","name":"key","digest":"mounted"}`, "read"},
		{"shop/key/2", `{"app":"shop","name":"key","digest":"rotated"}`, ""},
		{"shop/other/1", `{"app":"shop","name":"other","digest":"mounted"}`, ""},
		{"bank/key/1", `{"app":"bank","name":"key","digest":"mounted"}`, ""},
		{"bank/" + holdfast.GatewayFile + "tls/1", `{"app":"bank","name":"` + holdfast.GatewayFile + `tls"}`, "read"},
	},
	"health": {
		{"w", `{"node":"w"}`, "read create change"},
		{"m", `{"node":"m"}`, "read"},
	},
	"incarnations": {
		{"shop/web", `{"app":"shop","service":"web","byNode":{"w":1}}`, "read change"}, // as a demoted member
		{"shop/web", `{"app":"shop","service":"web","byNode":{"m":1}}`, "read"},
	},
	"ingress":   {{"cluster", `{}`, "read"}},
	"keyspaces": {{"bank/web", `{"app":"bank","service":"web","password":"SECRET"}`, "read"}}, // its gateway needs the password
	"leaders": {
		{"control", `{"election":"control","holder":"w"}`, "read"},
		{"certificates/a", `{"election":"certificates/a","holder":"w"}`, "read"},
	},
	"livenessreports": {
		{"w", `{"node":"w"}`, "read"},
		{"m", `{"node":"m"}`, "read"},
	},
	"marks": {{"ports", `{"name":"ports"}`, "read"}},
	"moves": {
		{"1", `{"id":"1","from":"m","to":"w","phase":"` + string(holdfast.MoveCopying) + `"}`, "read change"},
		{"1", `{"id":"1","from":"w","to":"m","phase":"` + string(holdfast.MoveCopying) + `"}`, "read"},
	},
	"nodes": {
		{"w", `{"id":"w","name":"worker"}`, "read create change"},
		{"m", `{"id":"m"}`, "read"},
	},
	"nodestatuses": {
		{"w", `{"node":"w","role":"worker"}`, "read"},
		{"m", `{"node":"m","role":"member"}`, "read"},
	},
	"occupancies": {
		{"w", `{"node":"w"}`, "read create change delete"},
		{"m", `{"node":"m"}`, "read"},
	},
	"owners":            {{"data", `{"volume":"data","app":"shop"}`, "read"}},
	"replicatedvolumes": {{"data/1", `{"volume":"data","id":"1","primary":"w"}`, "read"}},
	"volumecopies": {
		{"data/1/w", `{"volume":"data","id":"1","node":"w"}`, "read delete"}, // it is not a member of that volume
		{"data/1/m", `{"volume":"data","id":"1","node":"m"}`, "read"},
	},
	"principals": {
		{"node/w", `{"identity":"node/w"}`, "read"},
		{"user/ada", `{"identity":"user/ada"}`, "read"},
	},
	"releases": {
		{"shop/web/00000001", release("shop", "web", 1), "read"},
		{"shop/web/00000002", release("shop", "web", 2), "outline"},
		{"shop/db/00000001", release("shop", "db", 1), "outline"},
		{"bank/web/00000001", release("bank", "web", 1), "outline"},
	},
	"replicas": {
		{"c", `{"id":"c","node":"w"}`, "read"},
		{"c", `{"id":"c","node":"m"}`, "read"},
	},
	"rotations": {{"ca", `{}`, "read"}},
	"sealed":    {{"k/local/root.pem", `{"key":"k","name":"local/root.pem"}`, "read"}},
	"secrets":   {{"key/secret", `{"name":"key","apps":["shop"]}`, ""}},
	"services":  {{"shop/web", `{"app":"shop","name":"web"}`, "read"}},
	"statuses": { // these include the reports of database members
		{"a", `{"id":"a","node":"w","database":{"state":"primary"}}`, "read create change delete"},
		{"shop-api.v2-1", `{"id":"shop-api.v2-1","node":"w"}`, "read create change delete"},
		{"a", `{"id":"a","node":"m"}`, "read delete"},
		{"a.1", `{"id":"a.1","node":"w"}`, "read change delete"}, // of no replica
		{"b", `{"id":"b","node":"m","database":{"state":"primary"}}`, "read"},
		{"b", `{"id":"b","node":"w"}`, "read"},
		{"gone", `{"id":"gone","node":"m"}`, "read"},
	},
	"tokens":   {{"1", `{"id":"1"}`, ""}},
	"webhooks": {{"ops", `{"name":"ops"}`, ""}},
}

func release(app, service string, number int) string {
	return string(encode(&holdfast.Release{App: app, Service: service, Number: number, Spec: holdfast.Spec{
		Process: holdfast.Process{Env: []string{"SECRET=1"}}, Files: []holdfast.FileMount{{Name: "key", Digest: "mounted"}},
	}}))
}

func encode(record any) []byte {
	value, err := json.Marshal(record)
	if err != nil {
		panic(err)
	}
	return value
}

// world is a state, and worker w's view of it.
type world struct {
	*testing.T
	kv    store.KV
	state *store.Store
	view  store.NodeView
}

func newWorld(t *testing.T, records ...any) *world {
	t.Helper()
	w := &world{T: t, kv: mem.New()}
	var err error
	if w.state, err = store.Open(t.Context(), w.kv); err != nil {
		t.Fatal(err)
	}
	w.view = stateview.Worker(w.kv, "w", w.state.Snapshot)
	w.view.Refused = func(error) {}
	w.put(&holdfast.Principal{Identity: "node/w", Name: "worker"}, &holdfast.NodeStatus{Node: "w", Role: holdfast.RoleWorker},
		&holdfast.Replica{ID: "a", App: "shop", Service: "web", Release: 1, Node: "w"},
		&holdfast.Replica{ID: "shop-api.v2-1", App: "shop", Service: "api.v2", Release: 1, Node: "w"},
		&holdfast.Replica{ID: "b", App: "shop", Service: "db", Release: 1, Node: "m"})
	w.set("releases/shop/web/00000001", []byte(release("shop", "web", 1)))
	w.put(records...)
	return w
}

func (w *world) put(records ...any) {
	w.Helper()
	if err := w.state.Update(w.Context(), func(_ *store.Snapshot, tx *store.Tx) error {
		for _, r := range records {
			tx.Put(r)
		}
		return nil
	}); err != nil {
		w.Fatal(err)
	}
}

// set writes a key as a member, or deletes it if value is nil.
func (w *world) set(key string, value []byte) {
	w.Helper()
	revision, err := w.kv.Commit(w.Context(), nil, []store.Op{{Key: "holdfast/" + key, Value: value}})
	if err == nil {
		_, err = w.state.Wait(w.Context(), revision-1)
	}
	if err != nil {
		w.Fatal(err)
	}
}

// write is set by the worker. Like an attacker, it sends no conditions.
func (w *world) write(key string, value []byte) error {
	_, err := w.view.Commit(w.Context(), nil, []store.Op{{Key: "holdfast/" + key, Value: value}})
	return err
}

// entries returns the entries of a table that kv shows, by key.
func (w *world) entries(kv store.KV, table string) map[string]store.Entry {
	w.Helper()
	all, _, err := kv.Range(w.Context(), "")
	if err != nil {
		w.Fatal(err)
	}
	found := map[string]store.Entry{}
	for _, e := range all {
		if key, ok := strings.CutPrefix(e.Key, "holdfast/"+table+"/"); ok {
			found[key] = e
		}
	}
	return found
}

// attempt returns what the worker achieves with the record of r.
func (w *world) attempt(table string, r workerRule) (did []string) {
	key, value := table+"/"+r.key, []byte(r.value)
	if _, ok := (store.Op{Key: "holdfast/" + key, Value: value}).Record(); !ok {
		w.Fatalf("%s = %s is not a record", key, value)
	}
	w.set(key, value)
	if seen, ok := w.entries(w.view, table)[r.key]; bytes.Equal(seen.Value, value) {
		did = append(did, "read")
	} else if ok && len(seen.Value) > 0 && !bytes.Contains(seen.Value, []byte("SECRET")) {
		did = append(did, "outline")
	} else if ok {
		did = append(did, "sees "+string(seen.Value))
	}
	w.set(key, nil)
	if had := len(w.entries(w.kv, table)); w.write(key, value) == nil && len(w.entries(w.kv, table)) > had {
		did = append(did, "create")
	}
	w.set(key, value)
	if was := w.entries(w.kv, table)[r.key]; w.write(key, value) == nil && w.entries(w.kv, table)[r.key].Revision != was.Revision {
		did = append(did, "change")
	}
	if w.write(key, nil) == nil {
		did = append(did, "delete")
	}
	return did
}

func TestEveryTableHasWorkerRules(t *testing.T) {
	if stated := slices.Sorted(maps.Keys(workerRules)); !slices.Equal(stated, store.Tables()) {
		t.Errorf("the tables are\n%v, but workerRules says what a worker may do with\n%v", store.Tables(), stated)
	}
	for table, rules := range workerRules {
		for _, r := range rules {
			if did := strings.Join(newWorld(t).attempt(table, r), " "); did != r.may {
				t.Errorf("%s/%s = %.150s: a worker can %q, want %q", table, r.key, r.value, did, r.may)
			}
		}
	}
	w := newWorld(t)
	if w.set("newer/1", []byte("{}")); len(w.entries(w.view, "newer")) > 0 || w.write("newer/1", []byte("{}")) == nil {
		t.Error("a worker has access to the table of a newer version")
	}
}

func TestAWorkerKeepsTheFieldsThatItJoinedWith(t *testing.T) {
	joined := holdfast.Node{ID: "w", Name: "worker", Labels: map[string]string{"tier": "edge"}, Arch: "arm64", Members: 3}
	member := &holdfast.Node{ID: "m", Name: "vault", Link: holdfast.Link{Addr: netip.MustParseAddr("10.0.0.1"), Key: "public"}}
	for name, tt := range map[string]struct {
		change func(*holdfast.Node)
		ok     bool
	}{
		"a new label":         {func(n *holdfast.Node) { n.Labels = map[string]string{"tier": "edge", "trusted": "yes"} }, false},
		"another label value": {func(n *holdfast.Node) { n.Labels = map[string]string{"tier": "core"} }, false},
		"no labels":           {func(n *holdfast.Node) { n.Labels = nil }, false},
		"its name":            {func(n *holdfast.Node) { n.Name = "vault" }, false},
		"its architecture":    {func(n *holdfast.Node) { n.Arch = "amd64" }, false},
		"more members":        {func(n *holdfast.Node) { n.Members = 5 }, false},
		"a pod":               {func(n *holdfast.Node) { n.Pod = true }, false},
		"another's link":      {func(n *holdfast.Node) { n.Link.Addr = member.Link.Addr }, false},
		"another's key":       {func(n *holdfast.Node) { n.Link.Key = member.Link.Key }, false},
		"fewer members":       {func(n *holdfast.Node) { n.Members = 1 }, true},
		"a free link":         {func(n *holdfast.Node) { n.Link = holdfast.Link{Addr: member.Link.Addr.Next(), Key: "own"} }, true},
		"its reports": {func(n *holdfast.Node) {
			n.Address, n.CPUs, n.Seen, n.Epoch, n.Leaving, n.Version = netip.MustParseAddr("192.0.2.1"), 8, time.Now(), 2, true, "v2"
		}, true},
	} {
		w, next := newWorld(t, member), joined
		before := w.state.Snapshot()
		w.view.Snapshot = func() *store.Snapshot { return before } // a member's snapshot may lag
		if err := w.write("nodes/w", encode(joined)); err != nil {
			t.Fatal(err)
		}
		tt.change(&next)
		if err := w.write("nodes/w", encode(next)); (err == nil) != tt.ok {
			t.Errorf("%s: %v", name, err)
		}
	}
	if newWorld(t).write("nodes/w", encode(holdfast.Node{ID: "w", Name: "vault"})) == nil {
		t.Error("a worker registers with another name than it joined with")
	}
}

// A worker does not choose the position, the time or the source of its entries, so they cannot pass for a member's.
func TestAMemberStampsAWorkersEntries(t *testing.T) {
	w, future := newWorld(t, &holdfast.Node{ID: "w", Name: "worker"}), time.Now().AddDate(100, 0, 0)
	if _, err := w.view.Commit(t.Context(), nil, []store.Op{
		{Key: "holdfast/audit/z", Value: encode(holdfast.AuditEntry{ID: "z", Time: future, Node: "w", Who: "uid 0", From: "10.0.0.7"})},
		{Key: "holdfast/events/z", Value: encode(holdfast.Event{ID: "z", Time: future, Node: "w", Type: holdfast.ImagesRemoved})},
		{Key: "holdfast/events/y", Value: encode(holdfast.Event{ID: "y", Node: "w", Type: holdfast.TokenMade})},
		{Key: "holdfast/statuses/a", Value: encode(holdfast.Status{ID: "a", Node: "w"})},
	}); err != nil {
		t.Fatal(err)
	}
	w.set("marks/sync", []byte(`{"name":"sync"}`))
	snap, got := w.state.Snapshot(), ""
	for id, e := range snap.Audit.All("") {
		got += fmt.Sprintln(strings.HasSuffix(id, "@w"), e.Time.Before(future), e.From)
	}
	for id, e := range snap.Events.All("") {
		got += fmt.Sprintln(strings.HasSuffix(id, "@w"), e.Time.Before(future), e.Type)
	}
	if want := "true true worker worker\ntrue true images.removed\n"; got != want || snap.Statuses.Len() != 1 {
		t.Errorf("%d statuses, and the entries are\n%swant\n%s", snap.Statuses.Len(), got, want)
	}
}

// A worker's former replica gives it no access to secrets that changed later, whichever keys and revisions it watches.
func TestAWatchRevealsNothingAfterAnAssignment(t *testing.T) {
	for _, prefix := range []string{"", "holdfast/databases/"} {
		w := newWorld(t)
		from := w.state.Snapshot().Revision + 1
		w.put(&holdfast.Replica{ID: "c", App: "bank", Service: "db", Node: "w"})
		open, _ := w.view.Watch(t.Context(), prefix, w.state.Snapshot().Revision+1) // it may be refused
		w.set("replicas/c", nil)
		w.put(&holdfast.Database{App: "bank", Service: "db", Volume: "v", Password: "SECRET"})
		replay, _ := w.view.Watch(t.Context(), prefix, from)
		for _, batches := range []<-chan store.Batch{open, replay} {
			if batches == nil {
				continue
			}
			for b := range batches {
				if slices.ContainsFunc(b.Changes, func(e store.Entry) bool { return bytes.Contains(e.Value, []byte("SECRET")) }) {
					t.Errorf("a watch of %q shows the password at revision %d", prefix, b.Revision)
				}
				if b.Revision == w.state.Snapshot().Revision {
					break
				}
			}
		}
	}
}
