package mysql

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"github.com/holdfast/holdfast/internal/database/driver"
	"github.com/holdfast/holdfast/pkg/holdfast"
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
	"rpl_semi_sync_source_wait_point":      "AFTER_SYNC",
	"rpl_semi_sync_source_wait_no_replica": "ON",
	"rpl_semi_sync_source_timeout":         "4294967295", // ms; after it, the server would commit without a standby
}

// defaultsArgs returns the user's arguments that select option files. They must come first.
func (e *Engine) defaultsArgs() []string {
	return slices.DeleteFunc(slices.Clone(e.args), func(arg string) bool { return !strings.HasPrefix(arg, "--defaults-") })
}

// readOptions reads the user's server options, and checks them.
func (e *Engine) readOptions(ctx context.Context) (err error) {
	var out string
	if !slices.Contains(e.args, "--no-defaults") { // after that argument, MySQL would start instead of printing
		if out, err = e.Capture(e.Tool(ctx, e.toolEnv(), e.traits().programs[0], append(e.defaultsArgs(), "--print-defaults")...)); err != nil {
			return err
		}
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
	// Otherwise only accounts with SUPER can create triggers and stored functions. The restriction protects statement-based logs.
	if _, set := e.options["log-bin-trust-function-creators"]; !set {
		args = append(args, "--loose-log-bin-trust-function-creators=1")
	}
	wanted := e.durability()
	for _, name := range slices.Sorted(maps.Keys(wanted)) {
		args = append(args, "--"+name+"="+wanted[name])
	}
	for i, arg := range args {
		args[i] = e.traits().dialect.Replace(arg)
	}
	return args
}

// durability returns the variables that commits depend on in this flavor.
func (e *Engine) durability() map[string]string {
	all := maps.Clone(durability)
	maps.Copy(all, e.traits().durability)
	return all
}

// enforce restores the variables that durability depends on.
func (e *Engine) enforce(ctx context.Context) error {
	wanted := e.durability()
	values, err := e.show(ctx, "VARIABLES", slices.Collect(maps.Keys(wanted))...)
	for name, want := range wanted {
		if err == nil && values[name] != want {
			e.noteUndone(name)
			err = e.exec(ctx, "SET GLOBAL "+name+" = "+want)
		}
	}
	return err
}

func (e *Engine) noteUndone(variable string) {
	e.Notice(fmt.Sprintf("a change of %s was undone, because replication depends on that setting", e.traits().dialect.Replace(variable)))
}

// maintain does the periodic work of all roles. replicated is whether other members can take over.
func (e *Engine) maintain(ctx context.Context, replicated bool) error {
	if replicated && e.Free() < driver.FullDisk {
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
