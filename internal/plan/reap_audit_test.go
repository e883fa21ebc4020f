package plan

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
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

// However much a worker writes, only its own events and audit entries are deleted.
func TestAWorkerCannotFlushTheLogs(t *testing.T) {
	now := time.Date(2026, 6, 1, 0, 0, 0, 0, time.UTC)
	var records []any
	for i := range 2 * keptAudit {
		id := fmt.Sprintf("%08d", i)
		if i >= 20 {
			id += "@flood"
		} else if i >= 10 {
			id += "@other"
		}
		records = append(records, &holdfast.AuditEntry{ID: id, Time: now}, &holdfast.Event{ID: id})
	}
	p := &planner{snap: store.NewSnapshot(1, records...), now: now}
	p.reapEvents()
	p.reapAudit()
	if len(p.actions) != 2 {
		t.Fatalf("%d logs are trimmed", len(p.actions))
	}
	for _, a := range p.actions {
		if oldest := fmt.Sprint(a.deletes[0]); !strings.Contains(oldest, "00000020@flood") {
			t.Errorf("%s, starting with %s", a.Text, oldest)
		}
	}
}
