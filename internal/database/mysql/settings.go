package mysql

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/database"
	"github.com/holdfast/holdfast/internal/database/driver"
)

// Files in the run directory.
const (
	initFile   = "init.sql"
	clientFile = "client.cnf" // the manager's account, for client programs
)

// Base names of the logs in the data directory. The defaults contain the host name, which differs between replicas.
const (
	binaryLog = "binlog"
	relayLog  = "relay"
)

// durability are the server variables that commits depend on. They are restored if a client changes them.
var durability = map[string]string{
	"sync_binlog": "1", "innodb_flush_log_at_trx_commit": "1", "sync_relay_log": "1", "binlog_format": "ROW",
	"rpl_semi_sync_source_wait_point": "AFTER_SYNC",
	"rpl_semi_sync_source_timeout":    "4294967295", // ms; after it, the server would commit without a standby
}

// accountScript returns the statements that create or repair the manager's account, one per line.
func (e *Engine) accountScript() string {
	return fmt.Sprintf(`SET SESSION sql_log_bin = 0;
CREATE USER IF NOT EXISTS %[1]s IDENTIFIED BY '%[2]s';
ALTER USER %[1]s IDENTIFIED BY '%[2]s' PASSWORD EXPIRE NEVER ACCOUNT UNLOCK;
GRANT ALL ON *.* TO %[1]s WITH GRANT OPTION;`, database.Account, e.password(database.Account))
}

// writeCredentials writes the file that runs accountScript at each start, which needs none of the user's credentials, and the
// one with the account's password.
func (e *Engine) writeCredentials() error {
	return errors.Join(
		e.WriteRunFile(initFile, e.accountScript()+"\n"),
		e.WriteRunFile(clientFile, fmt.Sprintf("[client]\nuser=%s\npassword=%s\nport=%d\nprotocol=tcp\n", database.Account, e.password(database.Account), e.Port)))
}

// checkAccount repairs the manager's account if a client has replaced it, as a dump of another server does. It then returns an
// error, so that the primary also creates the replication accounts again.
func (e *Engine) checkAccount(ctx context.Context) error {
	fresh, err := e.connect("tcp", e.address())
	if err != nil {
		return err
	}
	defer fresh.Close()
	limited, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	if errorCode(fresh.PingContext(limited)) != errAccessDenied {
		return nil
	}
	if err := e.execVerbatim(ctx, e.accountScript()); err != nil { // an open session may have kept its privileges
		return driver.Fatal(fmt.Errorf("restarting, because account %s was changed: %w", database.Account, err))
	}
	return fmt.Errorf("account %s was changed, and has been restored", database.Account)
}

// defaultsArgs returns the user's arguments that select option files. They must come first.
func (e *Engine) defaultsArgs() []string {
	return slices.DeleteFunc(slices.Clone(e.args), func(arg string) bool { return !strings.HasPrefix(arg, "--defaults-") && arg != "--no-defaults" })
}

// readOptions reads the user's server options, and checks them.
func (e *Engine) readOptions(ctx context.Context) error {
	out, err := e.Capture(e.Tool(ctx, e.toolEnv(), e.traits().programs[0], append(e.defaultsArgs(), "--print-defaults")...))
	if err != nil {
		return err
	}
	e.options = map[string]string{"port": "3306", "datadir": e.DataDir}
	for _, arg := range append(strings.Fields(out), e.args...) {
		name, value := holdfast.MySQLOption(arg)
		if e.options[name] = value; name != "bind-address" && holdfast.ConflictsWithMySQLReplication(arg) {
			return fmt.Errorf("%s in an option file conflicts with replication, which Holdfast configures: remove it", arg)
		}
	}
	if dir := filepath.Clean(e.options["datadir"]); dir != e.DataDir {
		return fmt.Errorf("an option file sets the data directory to %s: also add --datadir=%[1]s to the service's command", dir)
	}
	e.Port = uint16(driver.Number(e.options["port"]))
	return nil
}

// fixedArgs returns the server's arguments that both flavors share. It starts read-only, and does not replicate.
func (e *Engine) fixedArgs() []string {
	args := []string{
		"--init-file=" + e.RunPath(initFile), "--bind-address=0.0.0.0", "--read-only",
		"--log-bin=" + binaryLog, "--relay-log=" + relayLog, "--log-replica-updates", "--skip-replica-start",
		"--relay-log-recovery=0",  // it would discard commits that this standby has acknowledged
		"--max-relay-log-size=8M", // these sizes bound the search for a GTID
		"--replica-net-timeout=5",
	}
	if e.options["max-binlog-size"] == "" {
		args = append(args, "--max-binlog-size=64M")
	}
	for _, name := range slices.Sorted(maps.Keys(durability)) {
		args = append(args, "--"+name+"="+durability[name])
	}
	for i, arg := range args {
		args[i] = e.traits().dialect.Replace(arg)
	}
	return args
}

// enforce restores the variables that durability depends on.
func (e *Engine) enforce(ctx context.Context) error {
	values, err := e.show(ctx, "VARIABLES", slices.Collect(maps.Keys(durability))...)
	for name, want := range durability {
		if err == nil && values[name] != want {
			e.Notice(fmt.Sprintf("a change of %s was undone, because replication depends on that setting", e.traits().dialect.Replace(name)))
			err = e.exec(ctx, "SET GLOBAL "+name+" = "+want)
		}
	}
	return err
}

// maintain does the periodic work of all roles. replicated is whether other members can take over.
func (e *Engine) maintain(ctx context.Context, replicated bool) error {
	if replicated && e.Free() < 1<<20 {
		return driver.Fatal(errors.New("the disk is full")) // the server would wait for space, and look healthy
	}
	if err := errors.Join(e.checkAccount(ctx), e.enforce(ctx)); err != nil {
		return err
	}
	limit, err := e.LogLimit()
	if err != nil {
		return err
	}
	for i, name := range slices.Backward(e.logFiles(binaryLog)) {
		info, err := e.Data.Lstat(name)
		if err != nil {
			return nil // it has just expired
		}
		if limit -= min(limit, uint64(info.Size())); limit == 0 && i > 0 {
			_ = e.exec(ctx, "PURGE BINARY LOGS TO "+quote(name)) // refused while a standby reads the files; the next call tries again
			break
		}
	}
	return nil
}

// logFiles returns the numbered files of a log, oldest first.
func (e *Engine) logFiles(base string) []string {
	number := func(name string) uint64 { return driver.Number(strings.TrimPrefix(name, base+".")) }
	names, _ := e.Entries(".") // a missing directory has no logs
	names = slices.DeleteFunc(names, func(name string) bool { return !strings.HasPrefix(name, base+".") || number(name) == 0 })
	slices.SortFunc(names, func(a, b string) int { return int(number(a)) - int(number(b)) })
	return names
}
