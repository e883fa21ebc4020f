package postgres

import (
	"cmp"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/holdfast/holdfast/internal/database"
	"github.com/holdfast/holdfast/internal/database/driver"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func TestLSNsAreOrderedAsNumbers(t *testing.T) {
	var before uint64
	for _, text := range []string{"0/9", "0/A", "0/10", "0/FFFFFFFF", "1/0", "9/FF000000", "16/B374D848", "FFFFFFFF/FFFFFFFF"} {
		lsn := parseLSN(text)
		if lsn <= before || formatLSN(lsn) != text {
			t.Errorf("%s is %s, and follows %s", text, formatLSN(lsn), formatLSN(before))
		}
		before = lsn
	}
	if lsn := parseLSN(""); lsn != 0 {
		t.Errorf("NULL is %X", lsn)
	}
}

// Scripts that stand in for the tools. The second argument of each is a data directory.
const (
	copyScript   = `mkdir "$2" && touch "$2/PG_VERSION" "$2/cloned"`
	rewindScript = `touch "$2/backup_label"`
)

func controlScript(state string, timeline uint32) string {
	return fmt.Sprintf(`cat <<END
Database system identifier:           7001
Database cluster state:               %s
Latest checkpoint's TimeLineID:       %d
Bytes per WAL segment:                16777216
END`, state, timeline)
}

// The primary is on timeline 3. It left timeline 1 at 0/1000100 and timeline 2 at 0/2000100, and its log ends at 0/5000000.
func TestAStandbyContinuesRewindsOrClones(t *testing.T) {
	const (
		history2 = "1\t0/1000100\tno recovery target specified\n"
		history3 = history2 + "2\t0/2000100\tno recovery target specified\n"
	)
	for name, c := range map[string]struct {
		timeline uint32
		end      string
		history  string // of the standby's timeline 2; "" if it is the primary's
		expired  bool   // the primary has removed the log that the standby needs next
		rewound  bool   // it was rewound for these orders already
		state    string // in pg_controldata; "" after a clean shutdown
		rewind   string // the script of pg_rewind; "" for one that works
		want     string
		kept     string // the last digits of the segments that are saved for an operator
	}{
		"behind on the primary's timeline": {timeline: 3, end: "0/3000000", want: "continue"},
		"exactly at the fork":              {timeline: 2, end: "0/2000100", want: "continue"},
		"at the end of an idle primary":    {timeline: 3, end: "0/5000000", expired: true, want: "continue"},
		"too far behind":                   {timeline: 3, end: "0/3000000", expired: true, want: "clone"},
		"one record past the fork":         {timeline: 2, end: "0/2000108", want: "rewind", kept: "2"},
		"one segment past the fork":        {timeline: 2, end: "0/3000108", want: "rewind", kept: "23"},
		"past a fork that has expired":     {timeline: 2, end: "0/2000108", expired: true, want: "clone", kept: "2"},
		"still diverged after a rewind":    {timeline: 2, end: "0/2000108", rewound: true, want: "clone", kept: "2"},
		"not shut down cleanly":            {timeline: 2, end: "0/2000108", state: "in archive recovery", want: "clone", kept: "2"},
		"pg_rewind fails":                  {timeline: 2, end: "0/2000108", rewind: "exit 1", want: "clone", kept: "2"},
		"pg_rewind changes nothing":        {timeline: 2, end: "0/2000108", rewind: "true", want: "clone", kept: "2"},
		"ahead on the primary's timeline":  {timeline: 3, end: "0/6000000", want: "clone", kept: "56"},
		"on another timeline 2":            {timeline: 2, end: "0/2000000", history: "1\t0/1000000\n", want: "clone", kept: "12"},
	} {
		t.Run(name, func(t *testing.T) {
			fakeTools(t, map[string]string{
				"pg_controldata": controlScript(cmp.Or(c.state, "shut down in recovery"), c.timeline),
				"pg_basebackup":  copyScript, "pg_rewind": cmp.Or(c.rewind, rewindScript),
			})
			files := []string{"PG_VERSION", "old"}
			for segment := 1; segment <= 7; segment++ {
				files = append(files, fmt.Sprintf("pg_wal/%08X%016X", c.timeline, segment))
			}
			e := engineWith(t, files...)
			must(t, e.Save(driver.State{}))
			must(t, e.WriteData(historyFile(2), cmp.Or(c.history, history2)))
			e.local = fakeSession(t, func(string) [][]string { return [][]string{{c.end}} })
			s := &standby{Engine: e, orders: database.Orders{SystemID: "7001", Timeline: 3}, monitor: ignored, rewound: c.rewound}
			s.source = fakeSession(t, func(sql string) [][]string {
				switch {
				case strings.Contains(sql, historyFile(2)):
					return [][]string{{history2}}
				case strings.Contains(sql, historyFile(3)):
					return [][]string{{history3}}
				case strings.Contains(sql, "pg_ls_waldir") && !c.expired:
					return [][]string{{}}
				}
				return nil
			})
			must(t, s.reconcile(t.Context(), holdfast.DatabasePosition{Timeline: c.timeline}, identity{timeline: 3, flushed: parseLSN("0/5000000")}))

			got := "continue"
			if e.Exists("cloned") {
				got = "clone"
			} else if e.Exists("backup_label") {
				got = "rewind"
			}
			if got != c.want || e.Exists("old") == (got == "clone") || !e.usable() {
				t.Errorf("got %s, want %s; the old data exists: %t; the state is %+v", got, c.want, e.Exists("old"), e.State)
			}
			if pending := e.State.Pending == 3; pending != (got != "continue") {
				t.Errorf("after %s, the copy must follow timeline %d to become consistent", got, e.State.Pending)
			}
			saved, err := filepath.Glob(filepath.Join(e.StateDir, "diverged", "*", "*"))
			must(t, err)
			kept := ""
			for _, path := range saved {
				kept += path[len(path)-1:]
			}
			if kept != c.kept {
				t.Errorf("it saved the segments %q, want %q", kept, c.kept)
			}
		})
	}
}

func TestACloneReplacesOnlyAnOlderCopy(t *testing.T) {
	control := controlScript("shut down", 2)
	for name, c := range map[string]struct {
		orders   database.Orders
		control  string // the script of pg_controldata
		copy     string // that of pg_basebackup
		replaced bool
	}{
		"an earlier timeline":       {database.Orders{SystemID: "7001", Timeline: 3}, control, copyScript, true},
		"the same timeline":         {database.Orders{SystemID: "7001", Timeline: 2}, control, copyScript, true},
		"a later timeline":          {database.Orders{SystemID: "7001", Timeline: 1}, control, copyScript, false},
		"another database":          {database.Orders{SystemID: "7002", Timeline: 3}, control, copyScript, false},
		"no database":               {database.Orders{SystemID: "7001", Timeline: 3}, "exit 1", copyScript, false},
		"an operator asked for it":  {database.Orders{SystemID: "7002", Timeline: 3, Rebuilds: 1}, control, copyScript, true},
		"the copy fails at its end": {database.Orders{SystemID: "7001", Timeline: 3}, control, copyScript + "; exit 1", false},
	} {
		t.Run(name, func(t *testing.T) {
			fakeTools(t, map[string]string{"pg_controldata": c.control, "pg_basebackup": c.copy})
			e := engineWith(t, "PG_VERSION", historyFile(2))
			err := (&standby{Engine: e, orders: c.orders, monitor: ignored}).clone(t.Context())
			want := []string{"PG_VERSION", "pg_wal"}
			if c.replaced {
				want = []string{"PG_VERSION", "cloned", standbySignal}
			}
			if got, _ := e.Entries("."); !slices.Equal(got, want) || (err == nil) != c.replaced {
				t.Errorf("got %v and error %v, want %v", got, err, want)
			}
		})
	}
}
