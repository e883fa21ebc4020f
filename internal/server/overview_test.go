package server_test

import (
	"encoding/json"
	"errors"
	"iter"
	"slices"
	"strings"
	"testing"

	"github.com/holdfast/holdfast/internal/server/servertest"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func callOverview(t *testing.T, c *api.Client) {
	t.Helper()
	ctx := t.Context()
	for o, err := range c.WatchOverview(ctx) {
		if check(t, err); len(o.Nodes) == 0 || len(o.Services) == 0 {
			t.Errorf("the overview is %+v", o)
		}
		break
	}
	_, err := c.NodeImpact(ctx, "n1")
	check(t, err)
	if _, err := c.NodeImpact(ctx, "nowhere"); !errors.Is(err, holdfast.ErrNotFound) {
		t.Errorf("the impact of an unknown node: %v", err)
	}
	_, err = c.Samples(ctx, "shop", "web")
	check(t, err)
	_, err = c.ReleaseDiffs(ctx, "shop", "web")
	check(t, err)
}

func TestOverviewSendsChangesWithinTheCallersScope(t *testing.T) {
	w := newAccessFixture(t)
	w.Put(t, &holdfast.VolumeBinding{Volume: "blog_data", Node: "n1", Missing: true})
	messages, stop := iter.Pull2(w.clients["scoped"].WatchOverview(t.Context()))
	defer stop()
	until := func(done func(api.Overview) bool) {
		t.Helper()
		for range 60 {
			o, err, _ := messages()
			check(t, err)
			if text, _ := json.Marshal(o); strings.Contains(string(text), "blog") {
				t.Fatalf("the overview shows another app: %s", text)
			}
			if done(o) {
				return
			}
		}
		t.Fatal("the expected message did not come")
	}
	until(func(o api.Overview) bool { return len(o.Services) > 0 })
	until(func(o api.Overview) bool { return len(o.Services) == 0 }) // a heartbeat
	_, err := w.Client.Scale(t.Context(), "shop", "web", 7)
	check(t, err)
	until(func(o api.Overview) bool { return len(o.Services) == 1 && o.Services[0].Desired == 7 })
	_, err = w.Client.SetUser(t.Context(), "scoped", api.UserChange{Apps: &[]string{"news"}})
	check(t, err)
	for range 60 {
		if o, err, _ := messages(); errors.Is(err, holdfast.ErrUnavailable) || slices.Contains(o.Removed, "shop/web") {
			return
		}
	}
	t.Error("the user still follows an app that is out of scope")
}

func TestReleaseDiffsHideSecretsFromAdminsToo(t *testing.T) {
	a := servertest.Start(t)
	a.Put(t, &holdfast.App{Name: "shop"}, &holdfast.Service{App: "shop", Name: "web", Release: 3},
		&holdfast.Release{App: "shop", Service: "web", Number: 1, Spec: holdfast.Spec{
			Image: "web:1", Replicas: 1, Process: holdfast.Process{Env: []string{"GONE=x", "KEY=old", "SAME=1"}},
		}},
		&holdfast.Release{App: "shop", Service: "web", Number: 3, Spec: holdfast.Spec{
			Image: "web:2", Replicas: 2, Labels: map[string]string{"image": "hunter2"},
			Process: holdfast.Process{Env: []string{"KEY=new", "SAME=1"}, Command: []string{"--password=hunter2"}},
		}})
	diffs, err := a.Client.ReleaseDiffs(t.Context(), "shop", "web")
	check(t, err)
	const hidden = "(hidden)"
	want := []api.FieldDiff{
		{Path: "image", From: "web:1", To: "web:2"}, {Path: "labels.image", To: hidden}, {Path: "process.command.0", To: hidden},
		{Path: "process.env.GONE", From: hidden}, {Path: "process.env.KEY", From: hidden, To: hidden}, {Path: "replicas", From: "1", To: "2"},
	}
	if len(diffs) != 2 || diffs[0].Base != 1 || !slices.Equal(diffs[0].Fields, want) {
		t.Errorf("got %+v", diffs)
	}
}
