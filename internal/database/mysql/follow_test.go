package mysql

import (
	"strings"
	"testing"
)

func TestOnlyAFailedTransactionBreaksAStandby(t *testing.T) {
	for _, st := range []row{{"replica_sql_running": "Yes", "last_sql_errno": "1062"}, {"replica_sql_running": "No", "last_sql_errno": "0"}} {
		if err := applierFailure(st); err != nil {
			t.Errorf("%v: %v", st, err)
		}
	}
	err := applierFailure(row{"replica_sql_running": "No", "last_sql_errno": "1062", "last_sql_error": "Duplicate entry 'hunter2'"})
	if !isBroken(err) || strings.Contains(err.Error(), "hunter2") {
		t.Errorf("got %v, want a brokenError without data", err)
	}
}

func TestBacklog(t *testing.T) {
	st := row{"source_log_file": "log.2", "relay_source_log_file": "log.2", "read_source_log_pos": "300", "exec_source_log_pos": "100", "relay_log_space": "900"}
	if got := *backlog(st); got != 200 {
		t.Errorf("within one file: %d", got)
	}
	if st["relay_source_log_file"] = "log.1"; *backlog(st) != 900 {
		t.Errorf("across files, whose offsets are not comparable: %d", *backlog(st))
	}
}

func TestAResetLogIsRecognized(t *testing.T) {
	log := func(timeline uint32, offset, settled uint64) transactions {
		return transactions{Position: at{Timeline: timeline, Offset: offset}, settled: settled}
	}
	earlier := log(2, 50, 40)
	for name, c := range map[string]struct {
		now   transactions
		reset bool
	}{
		"unchanged":                  {earlier, false},
		"a transaction rolled back":  {log(2, 49, 40), false},
		"promoted":                   {log(3, 51, 51), false},
		"emptied":                    {log(0, 0, 0), true},
		"emptied, then written anew": {log(2, 3, 3), true},
	} {
		if c.now.wasReset(earlier) != c.reset {
			t.Errorf("%s: reset must be %v", name, c.reset)
		}
	}
}
