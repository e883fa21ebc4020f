package plan

import (
	"fmt"
	"testing"
	"time"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/store"
)

func TestTheAuditLogIsBounded(t *testing.T) {
	now := time.Date(2026, 6, 1, 0, 0, 0, 0, time.UTC)
	for _, tt := range []struct {
		what              string
		old, fresh, wants int
	}{
		{"nothing", 0, 0, 0},
		{"few", 0, 3, 0},
		{"some too old", 2, 3, 2},
		{"as many as may be", 0, keptAudit + auditSlack, 0},
		{"too many", 0, keptAudit + auditSlack + 1, auditSlack + 1},
		{"too many, some too old", 2, keptAudit + auditSlack, auditSlack + 2},
	} {
		var nouns []any
		for i := range tt.old + tt.fresh {
			at := now.Add(-time.Hour)
			if i < tt.old {
				at = now.Add(-auditAge - time.Hour)
			}
			nouns = append(nouns, &holdfast.AuditEntry{ID: fmt.Sprintf("%08d", i), Time: at})
		}
		p := &planner{snap: store.NewSnapshot(1, nouns...), now: now}
		p.reapAudit()
		got := 0
		for _, a := range p.actions {
			for i, d := range a.deletes {
				if id := d.(*holdfast.AuditEntry).ID; id != fmt.Sprintf("%08d", i) {
					t.Fatalf("%s: forgets %s before older ones", tt.what, id)
				}
				got++
			}
		}
		if got != tt.wants {
			t.Errorf("%s: forgets %d entries, want %d", tt.what, got, tt.wants)
		}
	}
}
