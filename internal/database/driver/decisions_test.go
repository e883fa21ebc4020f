package driver

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/holdfast/holdfast/internal/database"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func TestOnlyOwnOrEmptyDataIsReplaceable(t *testing.T) {
	for name, c := range map[string]struct {
		record  string // the database that opens the directory; its state was saved by "one"
		files   []string
		ordered int // rebuilds
		want    bool
	}{
		"its own copy":                  {"one", []string{"table"}, 0, true},
		"another database's":            {"two", []string{"table"}, 0, false},
		"another's, ordered to rebuild": {"two", []string{"table"}, 1, true},
		"empty":                         {"two", nil, 0, true},
		"a new file system":             {"two", []string{"lost+found/x"}, 0, true},
	} {
		b := baseWith(t, State{Rebuilds: 3}, c.files...)
		b.ID = c.record
		if err := b.Open(); err != nil {
			t.Fatal(err)
		}
		if got := b.Replaceable(database.Orders{Rebuilds: c.ordered}); got != c.want || b.Complete() != (c.record == "one") {
			t.Errorf("%s: replaceable %t, complete %t", name, got, b.Complete())
		}
	}
}

// The volume may have been restored from a backup since that record's clone was interrupted.
func TestAnotherRecordsCloneDeletesNoData(t *testing.T) {
	b := baseWith(t, State{Step: discarding}, "table", CloneDir+"/copy")
	b.ID = "two"
	if err := errors.Join(b.Open(), b.Recover()); err != nil {
		t.Fatal(err)
	}
	if names, _ := b.Entries("."); fmt.Sprint(names) != "[table]" {
		t.Errorf("the data directory has %v", names)
	}
}

func TestAnInstalledCloneStaysPendingAfterARestart(t *testing.T) {
	b := baseWith(t, State{}, "table", CloneDir+"/copy")
	if err := b.InstallClone(database.Orders{Timeline: 4, Rebuilds: 2}); err != nil {
		t.Fatal(err)
	}
	restarted := &Base{Config: b.Config}
	if err := restarted.Open(); err != nil || restarted.State != (State{ID: "one", Rebuilds: 2, Pending: 4}) {
		t.Errorf("the state is %+v, %v", restarted.State, err)
	}
}

// lastReport is a Monitor that keeps the last status.
type lastReport struct{ holdfast.MemberStatus }

func (l *lastReport) Report(st holdfast.MemberStatus) { l.MemberStatus = st }
func (*lastReport) Leased() bool                      { return true }

func TestRetry(t *testing.T) {
	refused, timeout := errors.New("refused"), fmt.Errorf("query: %w", context.DeadlineExceeded)
	for name, c := range map[string]struct {
		state       holdfast.MemberState
		failure     error
		reported    holdfast.MemberState
		least, most int // attempts in a minute
	}{
		"success":                  {holdfast.MemberStarting, nil, "", 1, 1},
		"fenced":                   {holdfast.MemberStarting, errors.Join(refused, ErrFenced), "", 1, 1},
		"a cheap failure":          {holdfast.MemberStarting, refused, holdfast.MemberStarting, 60, 100},
		"a failed clone":           {holdfast.MemberCatchingUp, Expensive(refused), holdfast.MemberCatchingUp, 3, 8},
		"its own server hangs":     {holdfast.MemberStarting, timeout, holdfast.MemberUnresponsive, 60, 100},
		"a standby's source hangs": {holdfast.MemberCatchingUp, timeout, holdfast.MemberCatchingUp, 60, 100},
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			var last lastReport
			attempts := 0
			err := new(Base).Retry(ctx, &last, c.state, func() error {
				attempts++
				return c.failure
			})
			if attempts < c.least || attempts > c.most || last.State != c.reported || (err == nil) != (c.failure == nil) {
				t.Errorf("%s: %d attempts, reported %q, returned %v", name, attempts, last.State, err)
			}
		})
	}
}

// New orders arrive often during a failover. If each restarted the timeout, a hung server would never be detected.
func TestCanceledRequestsCountTowardsAHang(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var b Base
		request := func(canceledAfter time.Duration) time.Duration {
			orders, cancel := context.WithTimeout(t.Context(), canceledAfter)
			defer cancel()
			begun := time.Now()
			ctx, done := b.Request(orders)
			defer done()
			<-ctx.Done()
			return time.Since(begun)
		}
		if total := request(3*time.Second) + request(3*time.Second) + request(time.Hour); total != HangTimeout {
			t.Errorf("the hang was detected after %v", total)
		}
		if next := request(time.Hour); next != HangTimeout {
			t.Errorf("the next request got %v", next)
		}
	})
}
