package server

import (
	"reflect"
	"strings"
	"testing"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func TestGoal(t *testing.T) {
	svc := func(phase holdfast.Phase, from, release, want, updated int) *api.ServiceView {
		return &api.ServiceView{
			Service: holdfast.Service{Name: "web", Release: release, Rollout: holdfast.Rollout{From: from, To: release, Phase: phase, Reason: "why"}},
			Desired: want, Updated: updated, Ready: updated,
		}
	}
	paused := svc(holdfast.Rolling, 1, 2, 2, 0)
	paused.Paused = true
	backing := svc(holdfast.Done, 1, 2, 2, 1)
	backing.Backoff.Failures = 2
	for _, tt := range []struct {
		name string
		s    *api.ServiceView
		want api.VerdictState
	}{
		{"rolling", svc(holdfast.Rolling, 1, 2, 2, 1), api.VerdictPending},
		{"all ready, still rolling", svc(holdfast.Rolling, 1, 2, 2, 2), api.VerdictPending},
		{"monitoring an update", svc(holdfast.Monitoring, 1, 2, 2, 2), api.VerdictPending},
		{"monitoring a first release", svc(holdfast.Monitoring, 0, 2, 2, 2), api.VerdictPending},
		{"done", svc(holdfast.Done, 1, 2, 2, 2), api.VerdictReached},
		{"done, and one died since", svc(holdfast.Done, 1, 2, 2, 1), api.VerdictPending},
		{"done, and they keep dying", backing, api.VerdictPending},
		{"rolling back", svc(holdfast.RollingBack, 1, 2, 2, 0), api.VerdictPending},
		{"rolled back", svc(holdfast.RolledBack, 1, 1, 2, 2), api.VerdictFailed},
		{"halted", svc(holdfast.Halted, 1, 2, 2, 0), api.VerdictFailed},
		{"overtaken", svc(holdfast.Rolling, 1, 3, 2, 0), api.VerdictFailed},
		{"paused", paused, api.VerdictReached},
	} {
		g := goal{releases: map[string]int{"web": 2}}
		if got, why := g.judge(tt.s); got != tt.want {
			t.Errorf("%s: %v (%s), want %v", tt.name, got, why, tt.want)
		}
	}
	stopping := svc(holdfast.Done, 1, 2, 0, 0)
	stopping.Replicas = []api.ReplicaView{{Replica: holdfast.Replica{Desired: holdfast.Stop, Release: 2}, Status: holdfast.Status{State: holdfast.Stopping}}}
	if got, _ := (goal{scaled: map[string]bool{"web": true}}).judge(stopping); got != api.VerdictPending {
		t.Error("a service counts as scaled to 0 while a replica of it is stopping")
	}
	lost := svc(holdfast.Rolling, 1, 2, 2, 1)
	lost.Backoff.Lost = true
	for _, s := range []*api.ServiceView{backing, lost, svc(holdfast.Halted, 1, 2, 2, 1)} {
		if got, _ := (goal{}).judge(s); got != api.VerdictReached {
			t.Errorf("a service that did not change and is %s, %+v, holds the others up", s.Rollout.Phase, s.Backoff)
		}
	}
	for _, g := range []goal{{releases: map[string]int{"web": 2}}, {scaled: map[string]bool{"web": true}}} {
		if got, _ := g.judge(lost); got != api.VerdictFailed {
			t.Errorf("what waits for something that does not come is waited for by %+v", g)
		}
	}
}

func TestBeforeParameterNamesItsFields(t *testing.T) {
	var names []string
	for _, f := range reflect.VisibleFields(reflect.TypeFor[api.ServiceBaseline]()) {
		name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
		names = append(names, name)
	}
	before, _ := reflect.TypeFor[watchRolloutInput]().FieldByName("Before")
	if doc, want := before.Tag.Get("doc"), "{"+strings.Join(names, ", ")+"}"; !strings.Contains(doc, want) {
		t.Errorf("the description lacks %s: %s", want, doc)
	}
}
