package mysql

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"

	"github.com/holdfast/holdfast/internal/database"
)

// In MariaDB, read_only does not apply to accounts with READ_ONLY ADMIN, such as root. A client that still reaches a former
// primary could then commit there. So a standby revokes that privilege in its own copy, and a promotion grants it again.

// revokedFile lists those accounts, as SQL, in the data directory.
const revokedFile = ".holdfast-revoked"

// revoked returns the accounts in revokedFile.
func (m *mariadb) revoked() (accounts []string, _ error) {
	text, err := m.e.Data.ReadFile(revokedFile)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err == nil {
		err = json.Unmarshal(text, &accounts)
	}
	return accounts, err
}

// accounts returns the accounts other than the manager's that meet a condition, as SQL.
func (m *mariadb) accounts(ctx context.Context, condition string) (accounts []string, _ error) {
	rows, err := m.e.query(ctx, "SELECT user, host FROM mysql.global_priv WHERE user <> "+quote(database.Account)+" AND "+condition)
	for _, r := range rows {
		accounts = append(accounts, quote(r["user"])+"@"+quote(r["host"]))
	}
	return accounts, err
}

func (m *mariadb) restrict(ctx context.Context) error {
	values, err := m.e.show(ctx, "VARIABLES", "read_only")
	if err == nil && values["read_only"] == "OFF" {
		m.e.noteUndone("read_only")
		err = m.e.exec(ctx, "SET GLOBAL read_only = ON")
	}
	if err != nil {
		return err
	}
	exempt, err := m.accounts(ctx, `BINARY concat("'", user, "'@'", host, "'") IN
		(SELECT BINARY grantee FROM information_schema.user_privileges WHERE privilege_type = 'READ_ONLY ADMIN')`)
	if err != nil || len(exempt) == 0 {
		return err
	}
	earlier, err := m.revoked()
	if err != nil {
		return err
	}
	text, err := json.Marshal(slices.Compact(slices.Sorted(slices.Values(append(earlier, exempt...)))))
	if err == nil {
		err = m.e.WriteData(revokedFile+".tmp", string(text))
	}
	if err == nil {
		err = errors.Join(m.e.Data.Rename(revokedFile+".tmp", revokedFile), m.e.SyncDir("."))
	}
	if err != nil {
		return err
	}
	return m.e.execVerbatim(ctx, "REVOKE READ_ONLY ADMIN ON *.* FROM "+strings.Join(exempt, ", "))
}

// unrestrict reverts restrict.
func (m *mariadb) unrestrict(ctx context.Context) error {
	revoked, err := m.revoked()
	if err != nil || len(revoked) == 0 {
		return err
	}
	existing, err := m.accounts(ctx, "TRUE")
	if revoked = slices.DeleteFunc(revoked, func(a string) bool { return !slices.Contains(existing, a) }); err == nil && len(revoked) > 0 {
		err = m.e.execVerbatim(ctx, "GRANT READ_ONLY ADMIN ON *.* TO "+strings.Join(revoked, ", "))
	}
	if err != nil {
		return err
	}
	return m.e.Data.Remove(revokedFile)
}

func (m *mariadb) promote(ctx context.Context, timeline uint32) error {
	m.resume, m.attached = "", false
	// mariadb-backup records the applied position until the log has a transaction with the new server ID.
	if _, err := m.setApplied(ctx); err != nil {
		return err
	}
	return m.e.exec(ctx, fmt.Sprint("SET GLOBAL server_id = ", timelineIDs+timeline), "SET GLOBAL gtid_domain_id = 0",
		"FLUSH BINARY LOGS") // standbys then need not search the current file for their position
}

// restartLog forgets the GTIDs that were used again between the reset and its detection. A clone needs a position, so one remains.
func (m *mariadb) restartLog(ctx context.Context, timeline uint32) error {
	return m.e.exec(ctx, "RESET MASTER", "SET GLOBAL gtid_slave_pos = ''", fmt.Sprintf("SET GLOBAL gtid_binlog_state = '0-%d-1'", timelineIDs+timeline))
}

func (*mariadb) mark(uint32) []string { return nil }

func (m *mariadb) open(ctx context.Context) error {
	if err := m.unrestrict(ctx); err != nil {
		return err
	}
	// Sessions keep the server ID and the privileges with which they began.
	if _, err := m.e.interrupt(ctx, func(user string) bool { return isClient(user) && user != "unauthenticated user" }); err != nil {
		return err
	}
	value, set := m.e.options["event-scheduler"]
	scheduler := set && slices.Contains([]string{"", "1", "on"}, strings.ToLower(value))
	return m.e.exec(ctx, "SET GLOBAL read_only = OFF", fmt.Sprint("SET GLOBAL event_scheduler = ", scheduler))
}

// upkeep empties the table of applied positions, which a primary does not need. A dump of all databases fills it with those of
// another server, and the next start would take them for part of the log.
func (m *mariadb) upkeep(ctx context.Context) error {
	err := m.e.exec(ctx, "SET STATEMENT lock_wait_timeout = 0, innodb_lock_wait_timeout = 0 FOR DELETE FROM mysql.gtid_slave_pos")
	if errorCode(err) != 0 { // the table is locked or being replaced; the next call tries again
		return nil
	}
	return err
}

func (m *mariadb) freeze(ctx context.Context, final bool) error {
	conn, err := m.e.db.Conn(ctx)
	if err != nil {
		return err
	}
	defer conn.Close()
	if _, err := conn.ExecContext(ctx, "SET GLOBAL read_only = ON, GLOBAL event_scheduler = OFF"); err != nil {
		return err
	}
	if !final { // otherwise the data may next run without Holdfast
		if err := m.restrict(ctx); err != nil {
			return err
		}
	}
	// Sessions that began earlier can still write. Ending one while it waits for a standby would let its group of commits succeed.
	if _, err := conn.ExecContext(ctx, "BACKUP STAGE START; BACKUP STAGE BLOCK_COMMIT"); err != nil {
		return err
	}
	if err := m.e.endSessions(ctx, isClient); err != nil || final { // commits then stay blocked until the shutdown
		return err
	}
	_, err = conn.ExecContext(ctx, fmt.Sprintf("SET GLOBAL server_id = %d, GLOBAL gtid_domain_id = %[1]d; BACKUP STAGE END", standbyID()))
	return err
}
