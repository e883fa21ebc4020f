package mysql

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/holdfast/holdfast/internal/database"
	"github.com/holdfast/holdfast/internal/database/driver"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func TestAStandbyContinuesOnlyAPrefixOfThePrimarysLog(t *testing.T) {
	for name, c := range map[string]struct {
		own, primary, purged string
		clone                bool
		kept                 string // the numbers of the files that are saved for an operator
	}{
		"equal":                        {own: "a:1-30", primary: "a:1-30"},
		"behind":                       {own: "a:1-30", primary: "a:1-40,b:1-5"},
		"just within the retained log": {own: "a:1-30", primary: "a:1-40", purged: "a:1-30"},
		"behind the retained log":      {own: "a:1-30", primary: "a:1-40", purged: "a:1-31", clone: true},
		"one commit ahead":             {own: "a:1-30", primary: "a:1-29,b:1-50", clone: true, kept: "3"},
		"one file ahead":               {own: "a:1-30", primary: "a:1-19,b:1-50", clone: true, kept: "23"},
		"the primary has a gap":        {own: "a:1-30", primary: "a:1-4:6-40", clone: true, kept: "123"},
		"a client wrote on it":         {own: "a:1-30,c:1", primary: "a:1-40", clone: true, kept: "3"},
	} {
		e, server := fakeEngine(t, holdfast.MySQL, "binlog.000001", "binlog.000002", "binlog.000003", "binlog.index")
		for file, before := range map[string]string{"binlog.000001": "", "binlog.000002": "a:1-10", "binlog.000003": "a:1-20"} {
			server.answers[file] = []row{{"Event_type": "Format_desc", "Info": "8.4"}, {"Event_type": "Previous_gtids", "Info": before}}
		}
		own := mysqlTransactions(parseMySQLSet(c.own), nil, "")
		err := (&standby{Engine: e}).compare(t.Context(), own, own.All, mysqlTransactions(parseMySQLSet(c.primary), parseMySQLSet(c.purged), ""))
		saved, _ := filepath.Glob(filepath.Join(e.StateDir, "diverged", "*", "*"))
		kept := ""
		for _, path := range saved {
			kept += path[len(path)-1:]
		}
		if isBroken(err) != c.clone || (err != nil) != c.clone || kept != c.kept {
			t.Errorf("%s: got %v and the files %q, want clone %t and %q", name, err, kept, c.clone, c.kept)
		}
	}
}

func TestLogFilesAreOrderedByNumber(t *testing.T) {
	e, _ := fakeEngine(t, holdfast.MySQL, "binlog.1000000", "binlog.999999", "binlog.index", "binlog.999999.idx", "relay.000001", "12")
	if got := e.logFiles(binaryLog); !slices.Equal(got, []string{"binlog.999999", "binlog.1000000"}) {
		t.Errorf("got %v", got)
	}
}

// The relay log may hold the only copy of an acknowledged commit.
func TestMariaDBKeepsItsRelayLogAfterAPowerCut(t *testing.T) {
	e, _ := fakeEngine(t, holdfast.MariaDB, "relay.000009", "relay.000010", "relay.index", "master.info", "relay-log.info")
	mustSucceed(t, e.WriteData("relay.000011", "\xfebin")) // it has no event
	_, err := e.beforeStart()
	mustSucceed(t, err)
	names, _ := e.Entries(".")
	index, _ := e.Data.ReadFile("relay.index")
	if fmt.Sprint(names) != "[relay.000009 relay.000010 relay.index]" || string(index) != "./relay.000009\n./relay.000010\n" {
		t.Errorf("the files are %v, and the index is %q", names, index)
	}
}

func TestMariaDBReplaysFromItsFirstUnappliedTransaction(t *testing.T) {
	events := []row{
		{"Pos": "100", "Event_type": "Gtid", "Info": "BEGIN GTID 0-7-9"},
		{"Pos": "150", "Event_type": "Annotate_rows", "Info": "INSERT INTO t VALUES ('GTID 0-7-99')"},
		{"Pos": "200", "Event_type": "Gtid", "Info": "BEGIN GTID 0-7-10 cid=4"},
		{"Pos": "300", "Event_type": "Gtid", "Info": "GTID 0-7-11"},
		{"Pos": "400", "Event_type": "Gtid", "Info": "GTID 0-7-11"}, // sent again after a reconnection
	}
	for _, c := range []struct {
		logged, applied string
		from            string
		missing         int
	}{
		{"", "", "100", 3},
		{"0-7-9", "0-7-9", "200", 2},
		{"0-7-10", "0-7-8", "300", 1},
		{"0-7-8,5-5-50", "0-7-10", "300", 1},
		{"0-7-11", "", "", 0},
	} {
		e, server := fakeEngine(t, holdfast.MariaDB)
		server.answers["gtid_binlog_state"], server.answers["RELAYLOG"] = []row{{"logged": c.logged, "applied": c.applied}}, events
		first, missing, err := e.flavor.(*mariadb).unapplied(t.Context(), []string{"relay.000001"})
		if err != nil || first["pos"] != c.from || missing != c.missing {
			t.Errorf("%+v: got %d from %v, %v", c, missing, first, err)
		}
	}
}

func TestAStandbyWhoseLogWasResetGivesUpItsData(t *testing.T) {
	e, server := fakeEngine(t, holdfast.MariaDB, systemDB)
	mustSucceed(t, e.Save(driver.State{}))
	for _, c := range []struct {
		log    string
		broken bool
	}{{"0-7-10", false}, {"0-7-11", false}, {"0-7-2", true}} {
		server.answers["gtid_binlog_state"] = []row{{"logged": c.log}}
		if _, err := e.standbyLog(t.Context()); isBroken(err) != c.broken || e.usable() == c.broken {
			t.Errorf("at %s: error %v, usable %t", c.log, err, e.usable())
		}
	}
}

func TestAPrimaryWhoseLogWasResetOutranksOnlyItsOwnTimeline(t *testing.T) {
	e, _ := fakeEngine(t, holdfast.MySQL)
	own := transactions{Position: at{Offset: 3}}
	if got := e.sealedAt(own); got != own.Position {
		t.Errorf("without a reset it is at %v", got)
	}
	mustSucceed(t, e.WriteData(resetFile, "2"))
	if got := e.sealedAt(own); got.Compare(at{Timeline: 2, Offset: 1 << 40}) <= 0 || got.Compare(at{Timeline: 3}) >= 0 {
		t.Errorf("after a reset on timeline 2 it is at %v", got)
	}
}

func TestAFilterDisqualifiesACopyAcrossRestarts(t *testing.T) {
	e, _ := fakeEngine(t, holdfast.MySQL)
	mustSucceed(t, e.checkFilters(row{"replicate_do_db": ""}))
	if err := e.checkFilters(row{"replicate_do_db": "shop"}); !isBroken(err) {
		t.Errorf("with a filter: %v", err)
	}
	restarted := New(e.Config)
	if err := errors.Join(restarted.Open(), restarted.checkFilters(nil)); !isBroken(err) {
		t.Errorf("after a restart: %v", err)
	}
}

func TestACloneKeepsTheDataUntilThePrimaryAnswers(t *testing.T) {
	for name, c := range map[string]struct {
		orders database.Orders
		want   string
	}{
		"another database":            {database.Orders{SystemID: "other"}, "holds other data"},
		"another, ordered to rebuild": {database.Orders{SystemID: "other", Rebuilds: 1}, "waiting for the primary"},
		"this database":               {database.Orders{SystemID: idFile}, "waiting for the primary"},
	} {
		e, _ := fakeEngine(t, holdfast.MySQL, systemDB, idFile)
		err := (&standby{Engine: e, orders: c.orders, monitor: &fakeMonitor{}}).clone(t.Context())
		if !strings.Contains(fmt.Sprint(err), c.want) || !e.Exists(systemDB) {
			t.Errorf("%s: got %v, want %q; the data exists: %t", name, err, c.want, e.Exists(systemDB))
		}
	}
}

func TestACloneFailsIfThePrimaryFailedAtItsEnd(t *testing.T) {
	for _, failure := range []string{"", "mariadb-backup exited"} {
		resp := &http.Response{Body: io.NopCloser(strings.NewReader("data")), Trailer: http.Header{errorTrailer: {failure}}}
		if _, err := io.ReadAll(checkedBody{resp}); (err != nil) != (failure != "") {
			t.Errorf("with the trailer %q: %v", failure, err)
		}
	}
}
