package postgres

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/holdfast/holdfast/internal/database"
	"github.com/holdfast/holdfast/internal/database/driver"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// The last value of a setting wins, so the user's file must be included first.
func TestSynchronousStandbysOverrideTheUsersConfiguration(t *testing.T) {
	for nodes, want := range map[string]string{"": "''", "b": "'ANY 1 (holdfast_b)'", "b c": "'ANY 1 (holdfast_b, holdfast_c)'"} {
		e := engineWith(t)
		e.user.configFile, e.sync = "/it's.conf", syncSetting(strings.Fields(nodes))
		must(t, e.writeConfig())
		text, err := os.ReadFile(e.RunPath(configFile))
		must(t, err)
		if _, after, _ := strings.Cut(string(text), "include '/it''s.conf'\n"); !strings.Contains(after, "synchronous_standby_names = "+want+"\n") {
			t.Errorf("for the standbys %q, want %s after the include:\n%s", nodes, want, text)
		}
	}
}

// The planner trusts MemberPrimary to mean that a member of Sync has every acknowledged commit.
func TestAPrimaryConfirmsSyncOnlyOnceAStandbyHasTheLog(t *testing.T) {
	type poll struct {
		end     string            // of the primary's log
		flushed map[string]string // by standby; the server still counts "former" as synchronous
	}
	for name, c := range map[string]struct {
		sync  []string
		polls []poll
		want  string
	}{
		"no standby is wanted":     {nil, []poll{{"0/20", nil}}, "[primary]"},
		"the standby is absent":    {[]string{"b"}, []poll{{"0/20", nil}}, "[starting]"},
		"only another has the log": {[]string{"b"}, []poll{{"0/20", map[string]string{"b": "0/10", "c": "0/20"}}}, "[starting]"},
		"one of two has the log":   {[]string{"b", "c"}, []poll{{"0/20", map[string]string{"b": "0/10", "c": "0/20"}}}, "[primary]"},
		"it catches up under load": {[]string{"b"}, []poll{
			{"0/20", map[string]string{"b": "0/1F"}},
			{"0/90", map[string]string{"b": "0/20"}},
		}, "[starting primary]"},
		"a former one still acknowledges": {[]string{"b"}, []poll{
			{"0/20", map[string]string{"b": "0/20", "former": "0/20"}},
			{"0/30", map[string]string{"b": "0/20"}},
			{"0/30", map[string]string{"b": "0/30"}},
		}, "[starting starting primary]"},
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			var got []holdfast.MemberState
			p := &primary{Engine: engineWith(t), orders: database.Orders{Sync: c.sync}, replies: map[string]string{}}
			p.monitor = reportTo(func(st holdfast.MemberStatus) {
				if got = append(got, st.State); len(got) == len(c.polls) {
					cancel()
				}
			})
			p.local = fakeSession(t, func(sql string) (rows [][]string) {
				now := c.polls[len(got)]
				if !strings.Contains(sql, "pg_stat_replication") {
					return [][]string{{now.end}}
				}
				for node, lsn := range now.flushed {
					synchronous := fmt.Sprint(node == "former" || slices.Contains(c.sync, node))[:1]
					rows = append(rows, []string{memberName(node), synchronous, lsn, lsn, "", "1", "0"})
				}
				return rows
			})
			p.MaintenanceDue() // it is then not due during the test
			if err := p.watch(ctx, identity{}); !errors.Is(err, context.Canceled) || fmt.Sprint(got) != c.want {
				t.Errorf("%s: it reported %v and returned %v, want %s", name, got, err, c.want)
			}
		})
	}
}

func TestSettingsThatLoseCommitsAreNotAccepted(t *testing.T) {
	const file, auto = "configuration file", "/data/postgresql.auto.conf"
	for _, c := range []struct{ name, value, source, file, want string }{
		{"fsync", "on", "default", "", "settled"},
		{"synchronous_commit", "remote_apply", file, auto, "settled"},
		{"synchronous_standby_names", "ANY 1 (holdfast_b)", file, "/run/postgresql.conf", "settled"},
		{"synchronous_standby_names", "ANY 1 (holdfast_c)", file, "/run/postgresql.conf", "reload"},
		{"synchronous_standby_names", "", file, auto, "reset reload"},
		{"synchronous_standby_names", "", "command line", "", "fatal"},
		{"primary_conninfo", "host=elsewhere", file, auto, "reset reload"},
		{"fsync", "off", file, auto, "reset reload"},
		{"fsync", "off", file, "/data/postgresql.conf", "fatal"},
		{"full_page_writes", "off", "command line", "", "fatal"},
		{"synchronous_commit", "remote_write", file, "/data/postgresql.conf", "fatal"},
		{"synchronous_commit", "local", "database", "", "settled warning"},
	} {
		e := engineWith(t)
		e.sync = syncSetting([]string{"b"})
		var got []string
		e.local = fakeSession(t, func(sql string) [][]string {
			switch {
			case strings.Contains(sql, "FROM pg_settings") && strings.Contains(sql, quote(c.name)):
				return [][]string{{c.name, c.value, c.source, c.file}}
			case strings.HasPrefix(sql, "SELECT min("):
				return [][]string{{""}}
			case sql == "ALTER SYSTEM RESET "+c.name:
				got = append(got, "reset")
			case strings.Contains(sql, "pg_reload_conf"):
				got = append(got, "reload")
			}
			return nil
		})
		switch settled, err := e.enforce(t.Context()); {
		case driver.IsFatal(err):
			got = append(got, "fatal")
		case err != nil:
			t.Fatal(err)
		case settled:
			got = append(got, "settled")
		}
		e.Report(reportTo(func(st holdfast.MemberStatus) {
			if strings.Contains(st.Warning, "can be lost") {
				got = append(got, "warning")
			}
		}), holdfast.MemberStatus{})
		if strings.Join(got, " ") != c.want {
			t.Errorf("%s = %q from the %s %s: got %v, want %s", c.name, c.value, c.source, c.file, got, c.want)
		}
	}
}

func TestOnlyAMembersSilentWALSenderFailsThePrimary(t *testing.T) {
	for name, c := range map[string]struct {
		sender   walSender
		replying bool
		stuck    bool
	}{
		"silent":              {sender: walSender{node: "b", replied: "once", timeout: stuckAfter}, stuck: true},
		"replying":            {sender: walSender{node: "b", timeout: stuckAfter}, replying: true},
		"sending a base copy": {sender: walSender{node: "b", replied: "once"}},
		"a client's":          {sender: walSender{replied: "once", timeout: stuckAfter}},
	} {
		p := &primary{Engine: engineWith(t), orders: database.Orders{Members: []string{"b"}}}
		terminated := false
		p.local = fakeSession(t, func(sql string) [][]string {
			terminated = terminated || strings.Contains(sql, "pg_terminate_backend")
			return nil
		})
		for passed := driver.SlowPoll; passed <= 3*stuckAfter; passed += driver.SlowPoll {
			if c.replying {
				c.sender.replied = passed.String()
			}
			err := p.checkSenders(t.Context(), []walSender{c.sender})
			if terminated != (c.stuck && passed > stuckAfter) || driver.IsFatal(err) != (c.stuck && passed > 2*stuckAfter) {
				t.Fatalf("%s for %v: terminated %t, error %v", name, passed, terminated, err)
			}
		}
	}
}

// The primary left timeline 1 within segment 2, and is writing segment 4.
func TestOnlyCompleteSegmentsOfThePrimarysHistoryAreArchived(t *testing.T) {
	const size = 0x100
	e := engineWith(t, "pg_wal/000000010000000000000002.partial", "pg_wal/archive_status/x")
	must(t, e.WriteData(historyFile(2), "1\t0/280\tno recovery target specified\n"))
	want := []string{"00000002.history"}
	for _, c := range []struct {
		timeline, segment uint64
		content           uint64 // the segment whose log it holds
		archived          bool
	}{
		{1, 1, 1, true},
		{1, 2, 2, false}, // it continues past the fork
		{2, 1, 0, false}, // recycled, and never written
		{2, 2, 2, true},
		{2, 3, 3, true},
		{2, 4, 4, false},
		{3, 3, 3, false}, // of an abandoned promotion
	} {
		name, content := fmt.Sprintf("%08X%016X", c.timeline, c.segment), make([]byte, size)
		binary.NativeEndian.PutUint64(content[8:], c.content*size)
		must(t, e.Data.WriteFile("pg_wal/"+name, content, 0o600))
		if c.archived {
			want = append(want, name)
		}
	}
	files, err := e.completeLog(identity{timeline: 2, flushed: 0x4F8})
	must(t, err)
	var got []string
	for _, f := range files {
		got = append(got, f.Name)
	}
	if slices.Sort(want); !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestOnlyHoldfastsReplicationSlotsAreRemoved(t *testing.T) {
	e := engineWith(t, "pg_replslot/debezium/state", "pg_replslot/holdfast_0123456789ab/state", "pg_replslot/holdfast_reports/state")
	e.removeSlots()
	if got, _ := e.Entries("pg_replslot"); !slices.Equal(got, []string{"debezium", "holdfast_reports"}) {
		t.Errorf("the slots %v remain", got)
	}
}
