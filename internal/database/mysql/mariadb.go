package mysql

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/holdfast/holdfast/internal/database/driver"
)

// mariadb is the flavor for MariaDB. A primary's server ID, which is part of each GTID, encodes its timeline.
type mariadb struct {
	e *Engine
	// resume is the position in the primary's binary log up to which the last drain applied, as options of CHANGE MASTER; "" if unknown.
	resume string
	// attached is whether the running server has been attached, so that its replication status describes its relay log.
	attached   bool
	attachedAt uint64 // the offset of its position then
}

var mariadbTraits = traits{
	programs: []string{"mariadbd", "mariadb-backup", "mbstream"}, oldest: [2]uint64{10, 11},
	dialect: strings.NewReplacer("REPLICATION SOURCE", "MASTER", "SOURCE_", "MASTER_", "_source_", "_master_",
		"_replica_", "_slave_", "-replica-", "-slave-", "_no_replica", "_no_slave",
		"mysql.user", "mysql.global_priv"), // the former is a view, and a placeholder while a dump is loaded
	privileges: "REPLICATION SLAVE, CONNECTION ADMIN",
	engines:    "'InnoDB', 'Aria', 'MyISAM', 'MRG_MyISAM', 'ARCHIVE', 'CSV', 'ROCKSDB', 'BLACKHOLE', 'FEDERATED'",
}

func (*mariadb) traits() traits { return mariadbTraits }

func standbyID() uint32 { return standbyIDs + rand.Uint32N(standbyIDs-1) }

func (m *mariadb) beforeStart() ([]string, error) {
	// A power cut can leave these files stale or empty. drain needs only the relay log itself.
	index := ""
	for _, name := range m.e.logFiles(relayLog) {
		if info, err := m.e.Data.Lstat(name); err == nil && info.Size() > 4 { // it has more than its magic number
			index += "./" + name + "\n"
		} else if err := m.e.Data.Remove(name); err != nil {
			return nil, err
		}
	}
	err := errors.Join(m.e.Data.RemoveAll("master.info"), m.e.Data.RemoveAll("relay-log.info"), m.e.WriteData(relayLog+".index", index))
	m.resume, m.attached = "", false
	id := fmt.Sprint(standbyID())
	return []string{
		"--server-id=" + id, "--gtid-domain-id=" + id, "--gtid-strict-mode", "--event-scheduler=OFF",
		"--skip-rpl-semi-sync-slave-enabled", // it would make crash recovery discard transactions, which may have been acknowledged
		"--rpl-semi-sync-slave-kill-conn-timeout=1", "--master-retry-count=1",
		"--replicate-ignore-table=" + ownFilter, // a dump of all databases drops it, which would stop the applier
		"--loose-slave-connections-needed-for-purge=0",
	}, err
}

func (m *mariadb) state(ctx context.Context) ([]mariadbGTID, error) {
	r, err := m.e.fetch(ctx, "SELECT @@global.gtid_binlog_state AS logged, @@global.gtid_slave_pos AS applied")
	return parseMariaDBList(r["logged"] + "," + r["applied"]), err
}

func (m *mariadb) log(ctx context.Context) (transactions, error) {
	state, err := m.state(ctx)
	return mariadbTransactions(state), err
}

// setApplied makes the end of the log the position from which the server would replicate, and returns that log.
func (m *mariadb) setApplied(ctx context.Context) (transactions, error) {
	r, err := m.e.fetch(ctx, "SELECT @@global.gtid_binlog_pos AS logged, @@global.gtid_slave_pos AS applied")
	state := parseMariaDBList(r["logged"] + "," + r["applied"])
	if last := latest(state); err == nil && !maps.Equal(last, latest(parseMariaDBList(r["applied"]))) { // setting it truncates a table
		var texts []string
		for _, g := range last {
			texts = append(texts, g.text)
		}
		err = m.e.exec(ctx, "SET GLOBAL gtid_slave_pos = "+quote(strings.Join(texts, ",")))
	}
	return mariadbTransactions(state), err
}

// attach resumes at a file position if it can. Only that acknowledges the log before it, for which the primary may be waiting.
func (m *mariadb) attach(ctx context.Context, src upstream) error {
	own, err := m.setApplied(ctx)
	if err != nil {
		return err
	}
	from := "MASTER_USE_GTID = slave_pos"
	if src.resumed && m.resume != "" {
		from = "MASTER_USE_GTID = no, " + m.resume
	}
	threads := m.e.options["slave-parallel-threads"]
	if threads == "" {
		threads = "4" // a single thread cannot group commits as the primary does, and falls behind
	}
	m.resume, m.attached, m.attachedAt = "", false, own.Position.Offset
	err = m.e.exec(ctx, slices.Concat(
		[]string{"RESET SLAVE ALL", "SET GLOBAL slave_parallel_threads = " + threads},
		src.changeSource(from+", MASTER_SSL_VERIFY_SERVER_CERT = 0"))...)
	if err == nil {
		m.attached = true
		err = m.e.exec(ctx, "START SLAVE")
	}
	return err
}

func (m *mariadb) drain(ctx context.Context, waiting func()) error {
	if m.attached {
		if err := m.e.exec(ctx, "STOP SLAVE IO_THREAD"); err != nil {
			return err
		}
		st, err := m.awaitApplier(ctx, waiting)
		if err != nil {
			return err
		}
		if m.attached = false; hasAppliedAll(st) {
			return m.noteResume(ctx, st)
		}
	}
	return m.replay(ctx, waiting)
}

// noteResume sets m.resume from the status of a drained server. After a connection by GTID, the file position is at first
// before transactions that the server has. It is right once the primary has sent a new transaction or a heartbeat.
func (m *mariadb) noteResume(ctx context.Context, st row) error {
	const heartbeats = "replica_received_heartbeats"
	counters, err := m.e.show(ctx, "STATUS", "Slave_received_heartbeats")
	advanced := mariadbTransactions(parseMariaDBList(st["gtid_io_pos"])).Position.Offset > m.attachedAt
	known := st["source_log_file"] != "" // not after RESET SLAVE
	if known && (st["using_gtid"] == "No" || advanced || driver.Number(counters[heartbeats]) > 0) {
		m.resume = fmt.Sprintf("MASTER_LOG_FILE = %s, MASTER_LOG_POS = %s", quote(st["source_log_file"]), st["read_source_log_pos"])
	}
	return err
}

func hasAppliedAll(st row) bool {
	return st["source_log_file"] == st["relay_source_log_file"] && st["read_source_log_pos"] == st["exec_source_log_pos"]
}

// awaitApplier stops the applier once it has nothing more to do, or has failed. It returns the replication status after that.
func (m *mariadb) awaitApplier(ctx context.Context, waiting func()) (row, error) {
	if err := m.e.endSessions(ctx, isClient); err != nil { // their locks could delay it
		return nil, err
	}
	for begun, moved, at := time.Now(), time.Now(), ""; ; {
		st, err := m.e.replication(ctx)
		if err != nil {
			return nil, err
		}
		busy, err := m.workersBusy(ctx)
		if err != nil {
			return nil, err
		}
		if now := st["relay_log_file"] + st["relay_log_pos"]; now != at || busy {
			moved, at = time.Now(), now
		}
		if m.attached && time.Since(moved) > driver.HangTimeout { // parallel workers can deadlock; after a restart, replay uses none
			return nil, fmt.Errorf("apply the relay log: %w", context.DeadlineExceeded)
		}
		// The log may end in the middle of a transaction. If parallel workers wait for each other, replay takes over.
		idle := strings.Contains(st["replica_sql_running_state"], "read all relay log") && (!m.attached || time.Since(moved) > 20*driver.FastPoll)
		if idle || st["replica_sql_running"] != "Yes" || m.attached && hasAppliedAll(st) {
			break
		}
		waiting()
		if err := m.e.Sleep(ctx, driver.Backoff(begun)); err != nil {
			return nil, err
		}
	}
	if err := m.e.exec(ctx, "STOP SLAVE"); err != nil {
		return nil, err
	}
	return m.e.replication(ctx)
}

// workersBusy reports whether a parallel worker is applying a transaction, and none waits for a row lock. The position in the relay
// log stands still during a long transaction, and stopping the worker would only make it start again.
func (m *mariadb) workersBusy(ctx context.Context) (bool, error) {
	workers, err := m.e.query(ctx, "SELECT id FROM information_schema.processlist WHERE command = 'Slave_worker' AND state NOT LIKE 'Waiting%'")
	if len(workers) == 0 {
		return false, err
	}
	locks, err := m.e.show(ctx, "STATUS", "Innodb_row_lock_current_waits")
	return locks["innodb_row_lock_current_waits"] == "0", err
}

var gtidEvent = regexp.MustCompile(`GTID (\d+-\d+-\d+)`)

// replay applies the rest of the relay log. With GTIDs, the server would discard that log and fetch it again, but the primary
// may be gone, and this standby the only one that stored its last commits.
func (m *mariadb) replay(ctx context.Context, waiting func()) error {
	files := m.e.logFiles(relayLog)
	if len(files) == 0 {
		return nil
	}
	startAt := func(file, offset string) error {
		return m.e.exec(ctx, "STOP SLAVE", "SET GLOBAL slave_parallel_threads = 0",
			"CHANGE MASTER TO MASTER_HOST = 'none', MASTER_USE_GTID = no, RELAY_LOG_FILE = "+quote(file)+", RELAY_LOG_POS = "+offset)
	}
	if err := startAt(files[0], "4"); err != nil { // this makes the server open the log
		return err
	}
	first, missing, err := m.unapplied(ctx, files)
	if err != nil || missing == 0 {
		return err
	}
	if err := startAt(first["log_name"], first["pos"]); err != nil {
		return err
	}
	if err := m.e.exec(ctx, "START SLAVE SQL_THREAD"); err != nil {
		return err
	}
	st, err := m.awaitApplier(ctx, waiting)
	if err != nil {
		return err
	}
	if _, missing, err = m.unapplied(ctx, m.e.logFiles(relayLog)); err != nil {
		return err
	}
	// Only the last transaction can be incomplete, and its last event torn. It was not acknowledged.
	const errTornEvent = "1594"
	if failure := applierFailure(st); failure != nil && (missing > 1 || st["last_sql_errno"] != errTornEvent) {
		return failure
	}
	if missing > 1 {
		return errors.New("the applier stopped before the end of the relay log")
	}
	return nil
}

// unapplied returns the number of transactions in files of the relay log that the server lacks, and the first one's first event.
func (m *mariadb) unapplied(ctx context.Context, files []string) (first row, n int, _ error) {
	state, err := m.state(ctx)
	applied, missing := latest(state), map[string]bool{}
	for _, file := range files {
		if err != nil {
			break
		}
		err = m.e.scan(ctx, "SHOW RELAYLOG EVENTS IN "+quote(file), func(event row) {
			found := gtidEvent.FindStringSubmatch(event["info"])
			if event["event_type"] != "Gtid" || found == nil {
				return
			}
			if g := parseMariaDBList(found[1])[0]; g.sequence > applied[g.domain].sequence {
				if missing[g.text] = true; first == nil {
					first = event
				}
			}
		})
		const errUnreadable = 1220 // after the events before a torn one
		if errorCode(err) == errUnreadable {
			err = nil
		}
	}
	return first, len(missing), err
}

// imageFiles are the files of the official image in the data directory, which mariadb-backup does not copy.
var imageFiles = []string{".my-healthcheck.cnf", "mariadb_upgrade_info", "mysql_upgrade_info"}

// sendClone writes one line of JSON with imageFiles, and then the stream of mariadb-backup.
func (m *mariadb) sendClone(ctx context.Context, w io.Writer) error {
	files := map[string][]byte{}
	for _, name := range imageFiles {
		if text, err := m.e.Data.ReadFile(name); err == nil {
			files[name] = text
		}
	}
	if err := json.NewEncoder(w).Encode(files); err != nil {
		return err
	}
	cmd := m.backup(ctx, "--stream=mbstream", "--target-dir=/tmp")
	cmd.Stdout = w
	return m.e.RunQuietly(cmd)
}

// backup returns a command that copies the running server's data.
func (m *mariadb) backup(ctx context.Context, args ...string) *exec.Cmd {
	return m.e.Tool(ctx, m.e.toolEnv(), "mariadb-backup", append([]string{
		"--defaults-file=" + m.e.RunPath(clientFile), "--host=" + driver.Loopback, "--backup", "--datadir=" + m.e.DataDir,
	}, args...)...)
}

// prepare makes such a copy consistent.
func (m *mariadb) prepare(ctx context.Context, dir string) error {
	return m.e.RunQuietly(m.e.Tool(ctx, m.e.toolEnv(), "mariadb-backup", "--no-defaults", "--prepare", "--target-dir", dir))
}

func (m *mariadb) copyLocally(ctx context.Context, dir string) (time.Time, error) {
	err := m.e.RunQuietly(m.backup(ctx, "--target-dir", dir))
	copied := time.Now()
	if err == nil {
		err = m.prepare(ctx, dir)
	}
	for _, name := range imageFiles {
		if err == nil && m.e.Exists(name) {
			err = m.e.Run(m.e.Tool(ctx, m.e.toolEnv(), "cp", "-p", filepath.Join(m.e.DataDir, name), dir), nil)
		}
	}
	return copied, err
}

func (m *mariadb) receiveClone(ctx context.Context, _ upstream, r io.Reader, progress func(string)) error {
	e, dir, stream := m.e, filepath.Join(m.e.DataDir, driver.CloneDir), bufio.NewReaderSize(r, 64<<10)
	var files map[string][]byte
	line, err := stream.ReadSlice('\n')
	if err == nil {
		err = errors.Join(json.Unmarshal(line, &files), e.Data.Mkdir(driver.CloneDir, 0o700), e.Own(e.Data, driver.CloneDir))
	}
	if err != nil {
		return err
	}
	counted := &driver.Counter{Reader: stream}
	extract := e.Tool(ctx, e.toolEnv(), "mbstream", "--extract", "--directory", dir)
	extract.Stdin = counted
	if err := e.Run(extract, func(string) { progress(counted.Progress()) }); err != nil {
		return err
	}
	progress("preparing the copy")
	if err := m.prepare(ctx, dir); err != nil {
		return err
	}
	for _, name := range imageFiles {
		if text, ok := files[name]; ok {
			err = errors.Join(err, e.WriteData(filepath.Join(driver.CloneDir, name), string(text)))
		}
	}
	return errors.Join(err, fs.WalkDir(e.Data.FS(), driver.CloneDir, func(path string, _ fs.DirEntry, err error) error {
		return errors.Join(err, e.SyncDir(path)) // the tools do not
	}))
}

// finishClone sets the GTID position, which a copy has only in a file of mariadb-backup.
func (m *mariadb) finishClone(ctx context.Context) error {
	for _, name := range []string{"mariadb_backup_binlog_info", "xtrabackup_binlog_info"} {
		text, _ := m.e.Data.ReadFile(name) // the name depends on the version
		if fields := strings.Fields(string(text)); len(fields) == 3 {
			return m.e.exec(ctx, "RESET MASTER", "SET GLOBAL gtid_binlog_state = "+quote(fields[2]), "SET GLOBAL gtid_slave_pos = "+quote(fields[2]))
		}
	}
	return brokenError("mariadb-backup did not record the position of the copy")
}
