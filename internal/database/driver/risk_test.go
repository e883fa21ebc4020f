package driver

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestReplayMustMakeProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var b Base
		for i, step := range []struct {
			position       uint64
			behind, atRisk bool
		}{{1, false, false}, {1, false, false}, {1, true, false}, {2, true, false}, {2, true, true}, {3, true, false}, {3, true, true}, {3, false, false}} {
			if b.NoteReplay(step.position, step.behind); (b.risk() != "") != step.atRisk {
				t.Errorf("step %d: the risk is %q", i, b.risk())
			}
			time.Sleep(replayTimeout)
		}
	})
}

// A standby is at risk before a primary with the same disk hands over to it.
func TestNoteSpace(t *testing.T) {
	var b Base
	for i, c := range []struct {
		free             uint64
		standby, primary bool
	}{{1 << 30, false, false}, {8 << 20, true, false}, {0, true, false}, {0, true, false}, {0, true, true}, {8 << 20, true, false}, {1 << 30, false, false}} {
		if b.NoteSpace(c.free); (b.risk() != "") != c.standby || (b.primaryRisk() != "") != c.primary {
			t.Errorf("check %d: a standby reports %q, and a primary %q", i, b.risk(), b.primaryRisk())
		}
	}
}
