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
