package mysql

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/holdfast/holdfast/internal/database/driver"
)

// oracle is the flavor for MySQL. Each timeline begins with an empty transaction whose GTID has a fixed UUID and the
// timeline's number.
type oracle struct{ e *Engine }

var oracleTraits = traits{
	programs: []string{"mysqld"}, oldest: [2]uint64{8, 4}, dialect: strings.NewReplacer(),
	privileges: "REPLICATION SLAVE, CONNECTION_ADMIN, BACKUP_ADMIN", engines: "'InnoDB'",
	durability: map[string]string{"rpl_semi_sync_source_wait_for_replica_count": "1"},
	unlogged: `SELECT 1 FROM performance_schema.threads JOIN performance_schema.variables_by_thread USING (thread_id)
		WHERE name = 'thread/sql/one_connection' AND processlist_user NOT LIKE 'holdfast\_%' AND (processlist_command <> 'Sleep' OR processlist_time < 60)
		AND variable_name = 'sql_log_bin' AND variable_value = 'OFF'`,
}

func (oracle) traits() traits { return oracleTraits }

const plugins = "--plugin-load-add=semisync_source.so;semisync_replica.so;mysql_clone.so"

func (oracle) beforeStart() ([]string, error) {
	return []string{
		plugins, fmt.Sprint("--server-id=", 1+rand.Uint32N(1<<31)), "--gtid-mode=ON", "--enforce-gtid-consistency=ON", "--super-read-only",
		"--replica-preserve-commit-order",
	}, nil
}

// marker returns the UUID of the GTIDs that record timelines.
func (o oracle) marker() string {
	h := sha256.Sum256([]byte(o.e.systemID()))
	return fmt.Sprintf("%x-%x-%x-%x-%x", h[:4], h[4:6], h[6:8], h[8:10], h[10:16])
}

func (o oracle) log(ctx context.Context) (transactions, error) {
	// A commit that waits for a standby is in the log, but only owned. Reading those first misses none that completes meanwhile.
	owned, err := o.e.fetch(ctx, "SELECT @@global.gtid_owned AS gtids")
	if err != nil {
		return transactions{}, err
	}
	r, err := o.e.fetch(ctx, "SELECT @@global.gtid_purged AS purged, @@global.gtid_executed AS executed")
	return mysqlTransactions(parseMySQLSet(owned["gtids"]+","+r["executed"]), parseMySQLSet(r["purged"]), o.marker()), err
}

func (o oracle) attach(ctx context.Context, src upstream) error {
	return o.e.exec(ctx, slices.Concat([]string{"RESET REPLICA ALL"},
		src.changeSource("SOURCE_AUTO_POSITION = 1, SOURCE_RETRY_COUNT = 1, GET_SOURCE_PUBLIC_KEY = 1"), []string{"START REPLICA"})...)
}

func (o oracle) drain(ctx context.Context, waiting func()) error {
	e := o.e
	if st, err := e.replication(ctx); st == nil {
		return err
	}
	if err := errors.Join(e.exec(ctx, "STOP REPLICA IO_THREAD"), e.endSessions(ctx, isClient)); err != nil { // their locks could delay the applier
		return err
	}
	for begun, restarted := time.Now(), false; ; {
		st, err := e.replication(ctx)
		if err != nil {
			return err
		}
		// The retrieved set has only complete transactions. The server rebuilds it from the relay log when it starts.
		if parseMySQLSet(st["executed_gtid_set"]).contains(parseMySQLSet(st["retrieved_gtid_set"])) {
			break
		}
		switch running := st["replica_sql_running"] == "Yes"; {
		case !running && restarted:
			return brokenError("a transaction cannot be applied: error " + st["last_sql_errno"])
		case !running:
			if restarted, err = true, e.exec(ctx, "START REPLICA SQL_THREAD"); errorCode(err) != 0 {
				return brokenError("the relay log cannot be applied: " + err.Error())
			}
		default:
			waiting()
			err = e.Sleep(ctx, driver.Backoff(begun))
		}
		if err != nil {
			return err
		}
	}
	// If the log ends in the middle of a transaction, STOP REPLICA waits a minute for the rest, but KILL rolls it back.
	if r, _ := e.fetch(ctx, `SELECT processlist_id AS id FROM performance_schema.threads, performance_schema.replication_connection_status
		WHERE name = 'thread/sql/replica_sql' AND queueing_transaction <> ''`); r != nil {
		if err := e.exec(ctx, "KILL "+r["id"]); err != nil {
			return err
		}
		for begun := time.Now(); time.Since(begun) < time.Second; time.Sleep(driver.FastPoll) {
			if st, _ := e.replication(ctx); st["replica_sql_running"] != "Yes" {
				break
			}
		}
	}
	// The performance schema may be off. The timeout then restarts the server.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 3*time.Second)
	defer cancel()
	_, err := e.db.ExecContext(ctx, "STOP REPLICA")
	e.suspect = e.suspect || err != nil
	return err
}

func (o oracle) restrict(ctx context.Context) error {
	values, err := o.e.show(ctx, "VARIABLES", "super_read_only")
	if err != nil || values["super_read_only"] == "ON" {
		return err
	}
	return o.e.exec(ctx, "SET GLOBAL super_read_only = ON")
}

func (o oracle) promote(ctx context.Context, _ uint32) error {
	return o.e.exec(ctx, "SET GLOBAL super_read_only = OFF")
}

// restartLog has nothing to do, because the reset has removed the marks of the earlier timelines.
func (oracle) restartLog(context.Context, uint32) error { return nil }

func (o oracle) mark(timeline uint32) []string {
	return []string{fmt.Sprintf("SET gtid_next = '%s:%d'", o.marker(), timeline), "BEGIN", "COMMIT", "SET gtid_next = AUTOMATIC"}
}

func (o oracle) open(ctx context.Context) error { return o.e.exec(ctx, "SET GLOBAL read_only = OFF") }

func (oracle) upkeep(context.Context) error { return nil }

func (o oracle) freeze(ctx context.Context, _ bool) error {
	if _, err := o.e.db.ExecContext(ctx, "SET GLOBAL super_read_only = ON"); err != nil {
		return err
	}
	return o.e.endSessions(ctx, isClient)
}

func (o oracle) copyLocally(ctx context.Context, dir string) (time.Time, error) {
	_, err := o.e.db.ExecContext(ctx, "CLONE LOCAL DATA DIRECTORY = "+quote(dir))
	return time.Now(), err
}

// sendClone only holds the standby's turn. Its server fetches the data with the clone plugin.
func (oracle) sendClone(ctx context.Context, _ io.Writer) error {
	<-ctx.Done()
	return nil
}

// receiveClone runs the clone plugin in a temporary server, so that the old data stays intact until the copy is complete.
func (o oracle) receiveClone(ctx context.Context, src upstream, _ io.Reader, progress func(string)) error {
	return o.e.withScratch("recipient", func(dir string) error { return o.cloneWith(ctx, dir, src, progress) })
}

// cloneWith is receiveClone with the temporary server in dir.
func (o oracle) cloneWith(ctx context.Context, dir string, src upstream, progress func(string)) (err error) {
	e := o.e
	args := slices.Concat(e.args, []string{
		"--datadir=" + dir + "/data", "--socket=" + dir + "/socket", "--pid-file=" + dir + "/pid", "--skip-networking", "--loose-mysqlx=OFF",
		"--skip-log-bin", "--innodb-buffer-pool-size=64M", "--innodb-redo-log-capacity=16M",
		"--default-time-zone=SYSTEM", // it has no tables of named zones
	})
	if err := e.RunQuietly(e.Tool(ctx, e.toolEnv(), "mysqld", append(slices.Clone(args), "--initialize-insecure")...)); err != nil {
		return err
	}
	if e.Server, err = e.Launch(e.Tool(ctx, e.toolEnv(), "mysqld", append(args, plugins, "--init-file="+e.RunPath(initFile))...)); err != nil {
		return err
	}
	defer e.kill()
	db, err := e.connect("unix", dir+"/socket")
	if err != nil {
		return err
	}
	defer db.Close()
	for db.PingContext(ctx) != nil {
		if err := e.Sleep(ctx, 10*driver.FastPoll); err != nil {
			return err
		}
	}
	done := make(chan error, 1)
	go func() {
		_, err := db.ExecContext(ctx, fmt.Sprintf("SET GLOBAL clone_valid_donor_list = '%s'; CLONE INSTANCE FROM '%s'@'%s':%d IDENTIFIED BY '%s' DATA DIRECTORY = %s",
			src.address, src.user, src.address.Addr(), src.address.Port(), src.password, quote(filepath.Join(e.DataDir, driver.CloneDir))))
		done <- err
	}()
	for {
		select {
		case err := <-done:
			return err
		case <-time.After(2 * time.Second):
			var copied int64
			if db.QueryRowContext(ctx, "SELECT sum(data) FROM performance_schema.clone_progress").Scan(&copied) == nil {
				progress(driver.Copied(copied))
			}
		}
	}
}

// finishClone forgets the replication settings that the copy has from the primary.
func (o oracle) finishClone(ctx context.Context) error { return o.e.exec(ctx, "RESET REPLICA ALL") }
