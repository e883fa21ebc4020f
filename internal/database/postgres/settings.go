package postgres

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/holdfast/holdfast/internal/database/driver"
	"github.com/holdfast/holdfast/internal/sys/pause"
)

// Files in the run directory.
const (
	configFile = "postgresql.conf"
	hbaFile    = "pg_hba.conf"
	passFile   = "pgpass"
)

// userSettings are the user's settings that Holdfast's build on.
type userSettings struct {
	configFile, hbaFile, port string
	hbaChanged                time.Time // modification time of hbaFile when it was last copied
	rules                     string    // that copy, behind the managers' rules
}

// setting returns a setting as the user's command and configuration files define it.
func (e *Engine) setting(ctx context.Context, name string) (string, error) {
	return e.output(ctx, "postgres", append([]string{"-C", name}, e.args...)...)
}

// readUserSettings fills e.user. The server must be stopped, and the data directory must hold a database.
func (e *Engine) readUserSettings(ctx context.Context) error {
	if err := e.querySettings(ctx); err == nil || ctx.Err() != nil {
		return err
	}
	// Some entrypoints write the configuration file. With -C, the server that they start exits at once.
	if err := e.StartServer(e.serverEnv(), "-C", "port"); err != nil {
		return err
	}
	select {
	case <-e.Server.Done:
	case <-ctx.Done():
		e.Server.Kill()
	}
	e.Server = nil
	return e.querySettings(ctx)
}

func (e *Engine) querySettings(ctx context.Context) (err error) {
	for name, to := range map[string]*string{"config_file": &e.user.configFile, "hba_file": &e.user.hbaFile, "port": &e.user.port} {
		if *to, err = e.setting(ctx, name); err != nil {
			return err
		}
	}
	e.Port = uint16(driver.Number(e.user.port))
	return nil
}

func quote(s string) string { return "'" + strings.ReplaceAll(s, "'", "''") + "'" }

// syncSetting returns synchronous_standby_names for a primary with these standbys.
func syncSetting(nodes []string) string {
	if len(nodes) == 0 {
		return ""
	}
	names := make([]string, len(nodes))
	for i, node := range nodes {
		names[i] = memberName(node)
	}
	return "ANY 1 (" + strings.Join(names, ", ") + ")"
}

// noCommits is a standby's synchronous_standby_names. If it is promoted, nothing commits until it has real standbys.
const noCommits = "ANY 1 (holdfast_nobody)"

// writeConfig writes the server's configuration: defaults, then the user's settings, then those that replication owns.
func (e *Engine) writeConfig() error {
	limit, err := e.LogLimit()
	if err != nil {
		return err
	}
	return e.WriteRunFile(configFile, fmt.Sprintf(`# Written by Holdfast.
wal_keep_size = %dMB
max_slot_wal_keep_size = %dMB
wal_sender_timeout = 10s
wal_receiver_timeout = 10s
include %s
primary_conninfo = %s
primary_slot_name = %s
synchronous_standby_names = %s
`, min(limit>>20, 256), limit>>20, quote(e.user.configFile), quote(e.conninfo), quote(memberName(e.Node)), quote(e.sync)))
}

// fixedArgs are the settings that not even ALTER SYSTEM may change.
func (e *Engine) fixedArgs() (args []string) {
	for _, setting := range []string{
		"config_file=" + e.RunPath(configFile), "hba_file=" + e.RunPath(hbaFile),
		"listen_addresses=*", "hot_standby=on", "recovery_target_timeline=latest", "recovery_min_apply_delay=0",
		// A restore leaves these in the data directory, and they would end a standby's recovery.
		"restore_command=", "recovery_target=", "recovery_target_lsn=", "recovery_target_name=", "recovery_target_time=", "recovery_target_xid=",
		"wal_log_hints=on",                  // pg_rewind needs it
		"restart_after_crash=off",           // crash recovery would expose commits that no standby has
		"wal_retrieve_retry_interval=100ms", // the delay before a standby connects to a new primary
		"wal_receiver_status_interval=1s",   // a primary without a lease watches these replies
	} {
		args = append(args, "-c", setting)
	}
	return args
}

// writeHBA copies the user's client authentication rules behind those for the managers, and reports whether they changed.
func (e *Engine) writeHBA(ctx context.Context) (changed bool, _ error) {
	info, err := os.Stat(e.user.hbaFile)
	if err != nil || info.ModTime().Equal(e.user.hbaChanged) {
		return false, err
	}
	rules, err := e.output(ctx, "cat", "--", e.user.hbaFile) // as the server's user, who may have made it a symbolic link
	if err != nil {
		return false, err
	}
	e.user.hbaChanged = info.ModTime()
	e.user.rules = fmt.Sprintf("# Written by Holdfast. Edit %[2]s instead.\nhost all %[1]s all scram-sha-256\nhost replication %[1]s all scram-sha-256\n%[3]s\n",
		account, e.user.hbaFile, rules)
	return true, e.WriteRunFile(hbaFile, e.user.rules)
}

// updateHBA is writeHBA for a running server. It keeps the previous rules if the new ones have an error, because the server would
// then ignore the file, and with it the rule of forceLogin.
func (e *Engine) updateHBA(ctx context.Context) (changed bool, _ error) {
	previous := e.user.rules
	if changed, _ = e.writeHBA(ctx); !changed { // an editor may be replacing the file
		return false, nil
	}
	rows, err := e.query(ctx, "SELECT min(error) FROM pg_hba_file_rules")
	if err == nil && rows[0][0] == "" {
		e.SetWarning("hba", "")
		return true, nil
	}
	if e.user.rules = previous; err != nil {
		e.user.hbaChanged = time.Time{}
	} else {
		e.SetWarning("hba", e.user.hbaFile+" is ignored, and the server cannot restart until it is corrected: "+rows[0][0])
	}
	return false, errors.Join(err, e.WriteRunFile(hbaFile, previous))
}

// configure puts e.conninfo and e.sync into effect in the running server.
func (e *Engine) configure(ctx context.Context) error {
	if err := e.writeConfig(); err != nil {
		return driver.Fatal(err)
	}
	for wait := time.Millisecond; ; wait = min(2*wait, driver.FastPoll) {
		if settled, err := e.enforce(ctx); settled || err != nil {
			return err
		}
		if err := pause.For(ctx, wait); err != nil {
			return err
		}
	}
}

// enforce reports whether the server has the settings that durability depends on, and otherwise reloads its configuration.
// It undoes conflicting changes by ALTER SYSTEM, and fails on those in the user's command or files.
func (e *Engine) enforce(ctx context.Context) (settled bool, _ error) {
	owned := map[string]string{"primary_conninfo": e.conninfo, "primary_slot_name": memberName(e.Node), "synchronous_standby_names": e.sync}
	allowed := map[string][]string{"fsync": {"on"}, "full_page_writes": {"on"}, "synchronous_commit": {"on", "remote_apply"}}
	for name, value := range owned {
		allowed[name] = []string{value}
	}
	rows, err := e.query(ctx, "SELECT name, setting, source, coalesce(sourcefile, '') FROM pg_settings WHERE name IN ('"+
		strings.Join(slices.Sorted(maps.Keys(allowed)), "', '")+"')")
	if err != nil {
		return false, err
	}
	changed, err := e.updateHBA(ctx)
	if err != nil {
		return false, err
	}
	settled = !changed
	for _, row := range rows {
		name, value, source, file := row[0], row[1], row[2], row[3]
		_, ours := owned[name]
		e.SetWarning(name, "")
		switch {
		case slices.Contains(allowed[name], value):
		case strings.HasSuffix(file, "postgresql.auto.conf"):
			if err := e.undo(ctx, name); err != nil {
				return false, err
			}
			settled = false
		case ours && source != "command line":
			settled = false
		case source == "command line" || source == "configuration file":
			return false, driver.Fatal(fmt.Errorf("%s = %s (from the %s) conflicts with replication: remove the setting", name, value, source))
		default:
			e.SetWarning(name, fmt.Sprintf("%s is %s for a database or role, whose commits can be lost in a failover", name, value))
		}
	}
	// These would stop replication at the next start, also on the standbys that copy the file.
	rows, err = e.query(ctx, `SELECT name FROM pg_file_settings WHERE sourcefile LIKE '%postgresql.auto.conf'
		AND (name = 'wal_level' AND lower(setting) = 'minimal' OR name IN ('max_wal_senders', 'max_replication_slots') AND setting ~ '^[0-9]$')`)
	if err != nil {
		return false, err
	}
	for _, row := range rows {
		if err := e.undo(ctx, row[0]); err != nil {
			return false, err
		}
	}
	// An error in a file makes the server ignore reloads, which a failover needs.
	rows, err = e.query(ctx, `SELECT min(sourcefile || ':' || sourceline || ': ' || error) FROM pg_file_settings WHERE error <> 'setting could not be applied'`)
	if err != nil {
		return false, err
	}
	e.SetWarning("reload", "")
	e.SetRisk("reload", "")
	if rows[0][0] != "" {
		problem := "the server cannot reload its configuration, which a failover needs: " + rows[0][0]
		e.SetRisk("reload", "its configuration cannot be reloaded: "+rows[0][0])
		if e.SetWarning("reload", problem); !settled {
			return false, errors.New(problem)
		}
	}
	if !settled {
		_, err = e.query(ctx, "SELECT pg_reload_conf()")
	}
	return settled, err
}

// undo reverts ALTER SYSTEM for one setting.
func (e *Engine) undo(ctx context.Context, name string) error {
	e.Notice(fmt.Sprintf("ALTER SYSTEM SET %s was undone, because replication depends on that setting", name))
	_, err := e.query(ctx, "ALTER SYSTEM RESET "+name)
	return err
}

// resumeReplay ends a pause of replay. If the primary has raised one of standbyLimits, it stops the server and returns an error.
// The next start raises the limit.
func (e *Engine) resumeReplay(ctx context.Context) error {
	control, err := e.controlData(ctx)
	if err != nil {
		return err
	}
	for name, label := range standbyLimits {
		rows, err := e.query(ctx, "SHOW "+name)
		if err != nil {
			return err
		}
		if driver.Number(control[label]) > driver.Number(rows[0][0]) {
			e.Stop(ctx)
			return errors.New("restarting with the primary's " + name)
		}
	}
	e.Notice("replay was paused, and has been resumed, because a failover needs it")
	_, err = e.query(ctx, "SELECT pg_wal_replay_resume()")
	return err
}

// standbyLimits maps the settings that a standby must not have below its primary's to their labels in pg_controldata.
var standbyLimits = map[string]string{
	"max_connections": "max_connections setting", "max_worker_processes": "max_worker_processes setting",
	"max_wal_senders": "max_wal_senders setting", "max_prepared_transactions": "max_prepared_xacts setting",
	"max_locks_per_transaction": "max_locks_per_xact setting",
}

// raisedLimits returns the server arguments that raise the user's limits to those that the data was written with.
func (e *Engine) raisedLimits(ctx context.Context) (args []string, _ error) {
	control, err := e.controlData(ctx)
	if err != nil {
		return nil, err
	}
	for _, name := range slices.Sorted(maps.Keys(standbyLimits)) {
		own, err := e.setting(ctx, name)
		if err != nil {
			return nil, err
		}
		e.SetWarning(name, "")
		if needed := control[standbyLimits[name]]; driver.Number(needed) > driver.Number(own) {
			args = append(args, "-c", name+"="+needed)
			e.SetWarning(name, fmt.Sprintf("%s stays at the primary's %s: to lower it to %s, stop and start the service", name, needed, own))
		}
	}
	return args, nil
}
