package mysql

import "strings"

// A standby with a replication filter acknowledges transactions that it does not apply, and its position does not show that.

// filteredFile, in the data directory, marks a copy that has run with a filter. A restart removes the filter, but not the damage.
const filteredFile = ".holdfast-filtered"

// ownFilter is the table that Holdfast excludes on MariaDB.
const ownFilter = "mysql.gtid_slave_pos"

const errFiltered = brokenError("a replication filter was set on it, so it may lack commits")

// hasFilter reports whether the replication status st shows a filter that a client has set.
func hasFilter(st row) bool {
	for column, value := range st {
		if strings.HasPrefix(column, "replicate_") && value != "" && (column != "replicate_ignore_table" || value != ownFilter) {
			return true
		}
	}
	return false
}

// checkFilters returns errFiltered if the replication status st shows a filter, or an earlier one of this copy did.
func (e *Engine) checkFilters(st row) error {
	if e.Exists(filteredFile) {
		return errFiltered
	}
	if e.filtered = e.filtered || hasFilter(st); !e.filtered {
		return nil
	}
	e.Notice(errFiltered.Error())
	if err := e.WriteData(filteredFile, ""); err != nil {
		e.Log.Warn("mark the copy as incomplete", "err", err)
	}
	e.kill() // it must acknowledge no more commits
	return errFiltered
}
