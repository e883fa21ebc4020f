package mysql

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/database"
	"github.com/holdfast/holdfast/internal/database/driver"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func TestTheServerStartsReadOnlyAndDurable(t *testing.T) {
	shared := []string{"--read-only", "--relay-log-recovery=0", "--sync_binlog=1", "--sync_relay_log=1", "--innodb_flush_log_at_trx_commit=1"}
	for engine, own := range map[holdfast.DatabaseEngine][]string{
		holdfast.MySQL: {
			"--super-read-only", "--skip-replica-start", "--rpl_semi_sync_source_wait_point=AFTER_SYNC",
			"--rpl_semi_sync_source_wait_no_replica=ON", "--rpl_semi_sync_source_timeout=4294967295",
		},
		holdfast.MariaDB: {
			"--skip-rpl-semi-sync-slave-enabled", "--skip-slave-start", "--rpl_semi_sync_master_wait_point=AFTER_SYNC",
			"--rpl_semi_sync_master_wait_no_slave=ON", "--rpl_semi_sync_master_timeout=4294967295",
		},
	} {
		e, _ := fakeEngine(t, engine)
		args, err := e.beforeStart()
		mustSucceed(t, err)
		args = append(args, e.fixedArgs()...)
		for _, want := range slices.Concat(shared, own) {
			if !slices.Contains(args, want) {
				t.Errorf("%s starts without %s", engine, want)
			}
		}
	}
}

// MariaDB names the variables in its own terms, both in statements and in results.
func TestOnlyChangedDurabilitySettingsAreRestored(t *testing.T) {
	e, server := fakeEngine(t, holdfast.MariaDB)
	server.set("VARIABLES", map[string]string{
		"sync_binlog": "0", "innodb_flush_log_at_trx_commit": "1", "sync_relay_log": "1", "binlog_format": "ROW",
		"rpl_semi_sync_master_wait_point": "AFTER_SYNC", "rpl_semi_sync_master_wait_no_slave": "ON", "rpl_semi_sync_master_timeout": "10000",
	})
	mustSucceed(t, e.enforce(t.Context()))
	want := []string{"SET GLOBAL rpl_semi_sync_master_timeout = 4294967295", "SET GLOBAL sync_binlog = 1"}
	if slices.Sort(server.executed); !slices.Equal(server.executed, want) {
		t.Errorf("got %q, want %q", server.executed, want)
	}
}

func TestOnlyMembersOfSyncCanAcknowledge(t *testing.T) {
	for sync, want := range map[string][]string{
		"b c": {"SET GLOBAL rpl_semi_sync_source_enabled = true", "DROP USER IF EXISTS holdfast_1_b"},
		"b":   {"SET GLOBAL rpl_semi_sync_source_enabled = true", "DROP USER IF EXISTS holdfast_1_b, holdfast_2_c", "KILL 2"},
		"":    {"SET GLOBAL rpl_semi_sync_source_enabled = false", "DROP USER IF EXISTS holdfast_1_b, holdfast_2_b, holdfast_2_c", "KILL 1", "KILL 2"},
	} {
		e, server := fakeEngine(t, holdfast.MySQL)
		for i, user := range []string{"holdfast_2_b", "holdfast_2_c", "holdfast_2_async", "shop", "holdfast_reports"} {
			server.answers["processlist"] = append(server.answers["processlist"], row{"id": fmt.Sprint(i + 1), "user": user, "host": "10.0.0.2"})
			server.answers["mysql.user"] = append(server.answers["mysql.user"], row{"name": user})
		}
		server.answers["mysql.user"] = append(server.answers["mysql.user"], row{"name": "holdfast_1_b"}, row{"name": database.Account})
		p := &primary{Engine: e, orders: database.Orders{Sync: strings.Fields(sync)}}
		mustSucceed(t, p.admit(t.Context(), e.startSource(2)))
		if got := server.executed[max(len(server.executed)-len(want), 0):]; !slices.Equal(got, want) {
			t.Errorf("for the standbys %q, it ended with %q, want %q", sync, got, want)
		}
	}
}

func TestAPrimaryIsFencedOnlyIfItMayHaveASuccessor(t *testing.T) {
	for name, c := range map[string]struct {
		sync   []string
		caller string // the request of a standby after a long silence; "" for none
		leased bool
		fenced bool
	}{
		"nobody calls":                  {sync: []string{"b"}, fenced: true},
		"an asynchronous standby calls": {sync: []string{"b"}, caller: `{"node":"c","timeline":2}`, fenced: true},
		"its standby follows another":   {sync: []string{"b"}, caller: `{"node":"b","timeline":3}`, fenced: true},
		"its standby calls":             {sync: []string{"b"}, caller: `{"node":"b","timeline":2}`},
		"it has a lease":                {sync: []string{"b"}, leased: true},
		"it can have no successor":      {},
	} {
		e, server := fakeEngine(t, holdfast.MySQL)
		server.set("STATUS", map[string]string{"Rpl_semi_sync_source_status": "ON", "Rpl_semi_sync_source_wait_sessions": "0"})
		s := e.startSource(2)
		e.opened, s.admitted, s.sync, s.heard = true, true, c.sync, time.Now().Add(-time.Hour)
		if c.caller != "" {
			e.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, followPath, strings.NewReader(c.caller)))
		}
		e.MaintenanceDue() // it is then not due during the test
		p := &primary{Engine: e, orders: database.Orders{Sync: c.sync}, monitor: &fakeMonitor{leased: c.leased}}
		if _, err := p.check(t.Context(), s); errors.Is(err, driver.ErrFenced) != c.fenced || (err != nil) != c.fenced {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestAPrimaryThatCommitsAloneIsNoLongerConfirmed(t *testing.T) {
	e, server := fakeEngine(t, holdfast.MariaDB)
	server.set("STATUS", map[string]string{"Rpl_semi_sync_master_status": "OFF", "Rpl_semi_sync_master_wait_sessions": "0"})
	e.MaintenanceDue() // it is then not due during the test
	p := &primary{Engine: e, orders: database.Orders{Sync: []string{"b"}}, monitor: &fakeMonitor{leased: true}}
	if _, err := p.check(t.Context(), e.startSource(2)); err == nil || driver.IsFatal(err) || !slices.Contains(server.executed, "SET GLOBAL rpl_semi_sync_master_enabled = ON") {
		t.Errorf("got %v after %q", err, server.executed)
	}
}

func TestAServerTakesOverOnlyOnTheOrderedTimeline(t *testing.T) {
	for name, c := range map[string]struct {
		has    uint32
		orders database.Orders
		want   uint32 // 0 if it must refuse
	}{
		"a new database":             {0, database.Orders{}, 1},
		"an adopted one":             {5, database.Orders{}, 5},
		"a restart":                  {2, database.Orders{SystemID: "id", Timeline: 2}, 2},
		"a promotion":                {2, database.Orders{SystemID: "id", Timeline: 4, Promote: true}, 4},
		"a repeated promotion":       {4, database.Orders{SystemID: "id", Timeline: 4, Promote: true}, 4},
		"older data, not promoted":   {1, database.Orders{SystemID: "id", Timeline: 2}, 0},
		"newer data than the orders": {3, database.Orders{SystemID: "id", Timeline: 2, Promote: true}, 0},
	} {
		e, server := fakeEngine(t, holdfast.MariaDB)
		server.answers["gtid_binlog_state"] = []row{{"logged": fmt.Sprintf("0-%d-10", timelineIDs+c.has)}}
		got, err := (&primary{Engine: e, orders: c.orders}).takeOver(t.Context())
		promoted := slices.Contains(server.executed, fmt.Sprint("SET GLOBAL server_id = ", timelineIDs+c.want))
		if refuses := c.want == 0; got != c.want || driver.IsFatal(err) != refuses || promoted == refuses || e.leading == refuses {
			t.Errorf("%s: got timeline %d and %v after %q", name, got, err, server.executed)
		}
	}
}

func TestLeadRefusesDataThatItMustNotServe(t *testing.T) {
	existing := database.Orders{SystemID: idFile, Timeline: 2}
	for name, c := range map[string]struct {
		files  []string
		step   driver.Step
		orders database.Orders
		want   string // in the error or the reported state
	}{
		"the volume was emptied":        {nil, "", existing, string(holdfast.MemberEmpty)},
		"the data was given up":         {[]string{systemDB, idFile}, driver.Rewinding, existing, string(holdfast.MemberEmpty)},
		"a standby without a promotion": {[]string{systemDB, idFile, standbyFile}, "", existing, "no promotion was ordered"},
		"another database":              {[]string{systemDB, idFile}, "", database.Orders{SystemID: "other"}, "not other"},
		"adopting a standby":            {[]string{systemDB, standbyFile}, "", database.Orders{}, "may be outdated"},
		"creating among other files":    {[]string{"photos"}, "", database.Orders{}, "is not empty"},
	} {
		e, _ := fakeEngine(t, holdfast.MySQL, c.files...)
		if c.orders.SystemID != "" {
			mustSucceed(t, e.Save(driver.State{Step: c.step}))
		}
		ctx, cancel := context.WithCancel(t.Context())
		monitor := &fakeMonitor{reported: cancel}
		err := e.Lead(ctx, c.orders, monitor)
		cancel()
		if left, _ := e.Entries("."); !strings.Contains(fmt.Sprint(monitor.last.State, err), c.want) || len(left) != len(c.files) {
			t.Errorf("%s: it reported %q, returned %v and left %v", name, monitor.last.State, err, left)
		}
	}
}
