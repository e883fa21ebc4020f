package mysql

import (
	"context"
	"errors"
	"fmt"
	"math"

	"github.com/holdfast/holdfast/internal/database/driver"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// RESET MASTER, in MySQL RESET BINARY LOGS AND GTIDS, makes a server forget which transactions its data has. A primary then uses
// their numbers again, so its timeline must end. It fails, and either a standby takes over, or it is promoted on a new timeline.

// resetFile, in the data directory, has the timeline on which this member's log was reset while it was the primary.
const resetFile = ".holdfast-reset"

var errLogReset = errors.New("its binary log was reset: to free space, use PURGE BINARY LOGS")

// wasReset reports whether the log t cannot be a continuation of earlier.
func (t transactions) wasReset(earlier transactions) bool {
	return t.Position.Timeline < earlier.Position.Timeline || t.settled < earlier.settled
}

// primaryLog is log for the primary. It returns errLogReset from a reset on. It is safe for concurrent use.
func (e *Engine) primaryLog(ctx context.Context, s *source) (transactions, error) {
	var earlier transactions
	s.update(func() { earlier = s.logged })
	own, err := e.log(ctx)
	s.update(func() {
		if s.reset = s.reset || err == nil && own.wasReset(earlier); s.reset {
			err = errLogReset
		} else if err == nil {
			s.logged = own
		}
	})
	return own, err
}

// checkLog returns a fatal error if the primary's log was reset.
func (p *primary) checkLog(ctx context.Context, s *source) error {
	ctx, done := p.Request(ctx)
	defer done()
	_, err := p.primaryLog(ctx, s)
	if errors.Is(err, errLogReset) {
		return driver.Fatal(errors.Join(err, p.WriteData(resetFile, fmt.Sprint(s.timeline))))
	}
	return err
}

// standbyLog is log for a standby. After a reset, its position would understate its data, so it gives that up.
func (e *Engine) standbyLog(ctx context.Context) (transactions, error) {
	own, err := e.log(ctx)
	if err != nil {
		return own, err
	}
	if own.wasReset(e.logged) {
		if err := e.Advance(driver.Rewinding); err != nil {
			return own, driver.Fatal(err)
		}
		return own, brokenError(errLogReset.Error())
	}
	e.logged = own
	return own, nil
}

// sealedAt returns the position to report for the log own. A primary whose log was reset still has all commits of its timeline.
func (e *Engine) sealedAt(own transactions) holdfast.DatabasePosition {
	text, err := e.Data.ReadFile(resetFile)
	if end := (holdfast.DatabasePosition{Timeline: uint32(driver.Number(string(text))), Offset: math.MaxUint32 << 16}); err == nil && end.Compare(own.Position) > 0 {
		return end
	}
	return own.Position
}
