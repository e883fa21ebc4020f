package plan

import (
	"errors"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// spacesOf returns the keyspaces that actions write.
func spacesOf(actions []Action) (out []*holdfast.Keyspace) {
	for _, a := range actions {
		for _, noun := range a.puts {
			if s, ok := noun.(*holdfast.Keyspace); ok {
				out = append(out, s)
			}
		}
	}
	return out
}

func TestDeployCreatesKeyspaceOnce(t *testing.T) {
	now := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	spec := func(name string, s *holdfast.Sessions) holdfast.Spec {
		return holdfast.Spec{Name: name, Kind: holdfast.Stateless, Mode: holdfast.Replicated, Replicas: 1, Image: "web@sha256:1", Sessions: s}
	}
	shared := &holdfast.Sessions{Mode: holdfast.SharedSessions, Env: []string{"REDIS_URL"}}
	d := holdfast.Deployment{
		Name: "shop", SessionKeys: map[string]string{"web": "first"},
		Services: []holdfast.Spec{
			spec("api", nil), spec("own", &holdfast.Sessions{Mode: holdfast.SharedSessions, Env: []string{"REDIS_URL"}, Store: "redis://kv:6379"}), spec("web", shared),
		},
	}
	nodes := []any{
		&holdfast.Node{ID: "n1"}, &holdfast.Node{ID: "n2"}, &holdfast.NodeStatus{Node: "n1", Role: holdfast.RoleWorker},
		&holdfast.NodeStatus{Node: "n2", Role: holdfast.RoleMember},
	}
	actions, err := Deploy(store.NewSnapshot(1, nodes...), d, now)
	if err != nil {
		t.Fatal(err)
	}
	made := spacesOf(actions)
	if len(made) != 1 || made[0].Service != "web" || made[0].Password != "first" || made[0].ID == "" {
		t.Fatalf("key spaces %+v", made)
	}
	d.SessionKeys["web"] = "second"
	if actions, err = Deploy(store.NewSnapshot(2, append(nodes, made[0])...), d, now); err != nil || len(spacesOf(actions)) != 0 {
		t.Errorf("deployed again: key spaces %+v, %v", spacesOf(actions), err)
	}
	shared.InMemory = true
	if _, err = Deploy(store.NewSnapshot(2, append(nodes, made[0])...), d, now); !errors.Is(err, holdfast.ErrInvalid) {
		t.Errorf("with another durability: %v", err)
	}
	if actions, err = Deploy(store.NewSnapshot(1, nodes...), d, now); err != nil || len(spacesOf(actions)) != 1 || !spacesOf(actions)[0].InMemory {
		t.Errorf("in memory: key spaces %+v, %v", spacesOf(actions), err)
	}
}
