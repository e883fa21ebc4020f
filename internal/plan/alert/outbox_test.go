package alert

import (
	"testing"
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

func TestAWarningThatTurnsCriticalIsSentOnceMore(t *testing.T) {
	var tracker Tracker
	var o holdfast.Outbox
	for i, severity := range []holdfast.Severity{warning, warning, critical, warning, critical} {
		tracker.Observe([]holdfast.Alert{{Name: CrashLoop, Severity: severity}}, time.Unix(int64(60*i), 0))
		o, _ = tracker.Enqueue("ops", o)
	}
	if len(o.Queue) != 2 || o.Queue[0].ID != o.Queue[1].ID {
		t.Fatalf("the queue is %+v", o.Queue)
	}
	if left := Delivered(o, o.Queue[:1], time.Time{}).Queue; len(left) != 1 || left[0].Severity != critical {
		t.Errorf("after the warning was delivered: %+v", left)
	}
}
