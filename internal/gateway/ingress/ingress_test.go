package ingress

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// The rows are in the order in which nodes are preferred for a floating IP.
func TestConditions(t *testing.T) {
	now := time.Now()
	recently, longAgo := now.Add(-time.Second), now.Add(-time.Minute)
	above := 255
	for _, c := range []struct {
		seen           observations
		health, strict int
	}{
		{observations{gateway: recently, lease: recently}, 200, 200},
		{observations{gateway: now, lease: now, portClosed: true}, 200, 503},
		{observations{gateway: now, lease: now, portClosed: true, withdrawn: true}, 503, 503},
		{observations{gateway: now, lease: longAgo}, 200, 503},
		{observations{gateway: longAgo, lease: now}, 503, 503},
	} {
		verdict, server := c.seen.judge(now), &healthServer{}
		if err := server.update(0, verdict); err != nil {
			t.Fatal(err)
		}
		for path, want := range map[string]int{"/health": c.health, "/health/strict": c.strict, "/": 404} {
			w := httptest.NewRecorder()
			if server.ServeHTTP(w, httptest.NewRequest(http.MethodGet, path, nil)); w.Code != want {
				t.Errorf("%s: %s responds with %d, want %d", verdict.text, path, w.Code, want)
			}
		}
		for _, p := range []int{priority(verdict.tier, true, 49, 50), priority(verdict.tier, false, 0, 50), priority(verdict.tier, false, 49, 50)} {
			if p >= above || p < 1 {
				t.Errorf("%s: priority %d follows %d", verdict.text, p, above)
			}
			above = p
		}
	}
}

// runs returns how often a hook with the given result runs on the holder within d.
func (s *hookSchedule) runs(now *time.Time, d time.Duration, quorum bool, nodes int64, result error) (n int) {
	for end := now.Add(d); now.Before(end); *now = now.Add(checkEvery) {
		if s.due(*now, true, quorum, nodes) {
			s.ended(*now, result)
			n++
		}
	}
	return n
}

func TestHookSchedule(t *testing.T) {
	var isolated, holder, failing hookSchedule
	now := time.Now()
	if n := isolated.runs(&now, time.Hour, false, 1, nil); n != 1 {
		t.Errorf("a node without quorum ran the hook %d times", n)
	}
	if n := holder.runs(&now, time.Hour, true, 1, nil); n > 20 {
		t.Errorf("the holder ran the hook %d times in an hour", n)
	}
	if n := holder.runs(&now, 15*time.Second, true, 2, nil); n != 4 {
		t.Errorf("after a node was lost, the holder ran the hook %d times in 15 s", n)
	}
	if n := failing.runs(&now, 4*time.Second, false, 1, errors.New("refused")); n != hookAttempts || failing.routed {
		t.Errorf("a failing hook ran %d times: %+v", n, failing)
	}
	if failing.due(now, false, true, 1) || failing.failures == 0 {
		t.Error("the penalty ended when the address moved")
	}
	if failing.due(now.Add(hookPenalty), false, true, 1) || failing.failures != 0 {
		t.Error("the penalty does not end")
	}
}

func TestUnsafeHooksAreRefused(t *testing.T) {
	dir := t.TempDir()
	hook := filepath.Join(dir, "hook")
	for _, step := range []struct {
		change func() error
		want   string
	}{
		{func() error { return nil }, "is missing"},
		{func() error { return os.WriteFile(hook, nil, 0o600) }, "chmod +x"},
		{func() error { return os.Chmod(hook, 0o770) }, "other users"},
		{func() error { return errors.Join(os.Chmod(hook, 0o700), os.Chmod(dir, 0o777)) }, "other users"},
	} {
		if err := step.change(); err != nil {
			t.Fatal(err)
		}
		if err := checkHook(hook); err == nil || !strings.Contains(err.Error(), step.want) {
			t.Errorf("got %v, want %q", err, step.want)
		}
	}
}
