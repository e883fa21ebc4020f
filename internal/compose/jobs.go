package compose

import (
	"fmt"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// jobTriggers turns triggers into Spec.Triggers.
func (e *entry) jobTriggers() {
	if e.triggers == nil {
		return
	}
	if m := e.triggers.Manual; m != nil && !*m {
		e.cannot(at("triggers", "manual"), "a job can always be run manually: remove this key")
	}
	for i, s := range e.triggers.Schedule {
		t := holdfast.Trigger{Cron: s.Cron, Timezone: s.Timezone, Concurrency: s.Concurrency, MissedFires: s.MissedFires}
		fill(e, fmt.Sprintf("triggers.%d.concurrency", i), &t.Concurrency, "forbid", t.Concurrency != "")
		fill(e, fmt.Sprintf("triggers.%d.missedFires", i), &t.MissedFires, "skip", t.MissedFires != "")
		e.spec.Triggers = append(e.spec.Triggers, t)
	}
}
