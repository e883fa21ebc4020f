package mysql

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/holdfast/holdfast/internal/database"
)

// An administrator can change or drop Holdfast's accounts, and a dump of another server replaces them. So the manager remembers
// how the server described each account when it was right, and repairs one whose description has changed.

// accountScript returns statements, one per line, that run first and then define the manager's account. verb is CREATE or ALTER.
func (e *Engine) accountScript(first, verb string) string {
	return fmt.Sprintf(`SET SESSION sql_log_bin = 0;
%[1]s;
%[2]s USER %[3]s IDENTIFIED BY '%[4]s' REQUIRE NONE WITH MAX_QUERIES_PER_HOUR 0 MAX_UPDATES_PER_HOUR 0 MAX_CONNECTIONS_PER_HOUR 0 MAX_USER_CONNECTIONS 0 PASSWORD EXPIRE NEVER ACCOUNT UNLOCK;
GRANT ALL ON *.* TO %[3]s WITH GRANT OPTION;`, first, verb, database.Account, e.password(database.Account))
}

// writeCredentials writes the file that creates the manager's account anew at each start, which needs none of the user's
// credentials, and the one with the account's password.
func (e *Engine) writeCredentials() error {
	return errors.Join(
		e.WriteRunFile(initFile, e.accountScript("DROP USER IF EXISTS "+database.Account, "CREATE")+"\n"),
		e.WriteRunFile(clientFile, fmt.Sprintf("[client]\nuser=%s\npassword=%s\nport=%d\nprotocol=tcp\n", database.Account, e.password(database.Account), e.Port)))
}

// errLockedOut means that only a restart of the server can repair the manager's account.
var errLockedOut = errors.New("account " + database.Account + " was changed")

// isLockedOut reports whether the server refuses the manager a login or a privilege.
func isLockedOut(err error) bool {
	return errors.Is(err, errLockedOut) || slices.Contains([]uint16{
		1045, 1130, 1698, // wrong credentials
		3118, 4151, 3955, // locked
		1820, 1862, // expired
		1226,             // over a limit
		1044, 1142, 1227, // lacks a privilege
	}, errorCode(err))
}

// describe returns the definition and privileges of an account, or "" if it does not exist.
func (e *Engine) describe(ctx context.Context, account string) (string, error) {
	var text strings.Builder
	add := func(r row) { fmt.Fprintln(&text, r) }
	err := e.scan(ctx, "SHOW GRANTS FOR "+account, add)
	if errorCode(err) == errNoSuchGrant {
		return "", nil
	}
	if err == nil {
		err = e.scan(ctx, "SHOW CREATE USER "+account, add)
	}
	return text.String(), err
}

// remember records that an account is right.
func (e *Engine) remember(ctx context.Context, account string) error {
	ctx, done := e.Request(ctx)
	defer done()
	text, err := e.describe(ctx, account)
	if err == nil {
		e.described[account] = text
	}
	return err
}

// changed reports whether an account is known to differ from what remember recorded, or has no such record.
func (e *Engine) changed(ctx context.Context, account string) bool {
	was, ok := e.described[account]
	if !ok {
		return true
	}
	ctx, cancel := context.WithTimeout(ctx, time.Second) // a client may hold a lock on the accounts
	defer cancel()
	now, err := e.describe(ctx, account)
	return err == nil && now != was || isLockedOut(err)
}

// checkAccount repairs the manager's account if a client has changed it. It returns errLockedOut if it cannot.
func (e *Engine) checkAccount(ctx context.Context) error {
	if !e.changed(ctx, database.Account) && !e.refusesLogin(ctx) {
		return nil
	}
	e.Notice("a change of account " + database.Account + " was undone, because replication depends on it")
	create := fmt.Sprintf("CREATE USER IF NOT EXISTS %s IDENTIFIED BY '%s'", database.Account, e.password(database.Account))
	err := e.execVerbatim(ctx, e.accountScript(create, "ALTER")) // an open session may have kept its privileges
	switch code := errorCode(err); {
	case code == errNoSuchTable: // a dump is replacing it, and the server would not start without it
		return nil
	case code != 0:
		return fmt.Errorf("%w, and cannot be restored without a restart: error %d", errLockedOut, code) // the message may quote the password
	case err != nil:
		return err
	case e.refusesLogin(ctx):
		return errLockedOut
	}
	return e.remember(ctx, database.Account)
}

// refusesLogin reports whether a new session of the manager is known to be refused.
func (e *Engine) refusesLogin(ctx context.Context) bool {
	fresh, err := e.connect("tcp", e.address())
	if err != nil {
		return false
	}
	defer fresh.Close()
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	return isLockedOut(fresh.PingContext(ctx))
}

// accounts returns the replication accounts that the orders call for.
func (p *primary) accounts(timeline uint32) []string {
	names := []string{replicationAccount(timeline, asynchronous)}
	for _, node := range p.orders.Sync {
		names = append(names, replicationAccount(timeline, node))
	}
	return names
}

// createAccounts creates those of the replication accounts that are missing or changed. It drops them first, because after a dump
// was loaded, an account can be in the server's memory and not in its tables, or the reverse.
func (p *primary) createAccounts(ctx context.Context, timeline uint32) error {
	names := slices.DeleteFunc(p.accounts(timeline), func(name string) bool { return !p.changed(ctx, name) })
	if len(names) == 0 {
		return nil
	}
	list, identified := strings.Join(names, ", "), " IDENTIFIED BY '"+p.password("replication")+"'"
	err := p.exec(ctx, "DROP USER IF EXISTS "+list,
		"CREATE USER "+strings.Join(names, identified+", ")+identified+" PASSWORD EXPIRE NEVER",
		"GRANT "+p.traits().privileges+" ON *.* TO "+list)
	for _, name := range names {
		if err == nil {
			err = p.remember(ctx, name)
		}
	}
	return err
}

// dropAccounts drops the replication accounts except keep, and waits until their sessions have ended.
func (p *primary) dropAccounts(ctx context.Context, keep []string) error {
	unwanted := func(user string) bool { return replicationAccounts.MatchString(user) && !slices.Contains(keep, user) }
	rows, err := p.query(ctx, "SELECT user AS name FROM mysql.user WHERE host = '%'")
	known := slices.Collect(maps.Keys(p.described))
	for _, r := range rows {
		known = append(known, r["name"])
	}
	slices.Sort(known)
	doomed := slices.DeleteFunc(slices.Compact(known), func(user string) bool { return !unwanted(user) })
	if err == nil && len(doomed) > 0 {
		err = p.exec(ctx, "DROP USER IF EXISTS "+strings.Join(doomed, ", "))
	}
	if err != nil {
		return err
	}
	maps.DeleteFunc(p.described, func(user, _ string) bool { return unwanted(user) })
	return p.endSessions(ctx, unwanted)
}
