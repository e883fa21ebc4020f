package holdfast

import (
	"cmp"
	"fmt"
	"path"
	"slices"
	"strings"
	"time"
)

// DatabaseEngine names a database server that Holdfast can replicate.
type DatabaseEngine string

// Engines.
const (
	Postgres DatabaseEngine = "postgres" // PostgreSQL 14 or newer
	MariaDB  DatabaseEngine = "mariadb"  // 10.11 or newer
	MySQL    DatabaseEngine = "mysql"    // 8.4 or newer
)

// EngineOf returns the engine of the image or Debian package with this base name, or "".
func EngineOf(name string) DatabaseEngine {
	for prefix, engine := range map[string]DatabaseEngine{
		"postg": Postgres, "pgvector": Postgres, "timescaledb": Postgres, "mariadb": MariaDB, "mysql": MySQL, "percona": MySQL,
	} {
		if strings.HasPrefix(name, prefix) {
			return engine
		}
	}
	return ""
}

// Position formats p as the engine's users know it.
func (e DatabaseEngine) Position(p DatabasePosition) string {
	if e == BlockEngine {
		return fmt.Sprintf("generation %d on timeline %d", p.Offset, p.Timeline)
	}
	if e == MariaDB || e == MySQL {
		return fmt.Sprintf("transaction %d on timeline %d", p.Offset, p.Timeline)
	}
	return fmt.Sprintf("%X/%X on timeline %d", p.Offset>>32, uint32(p.Offset), p.Timeline)
}

// MySQLOption splits an argument of a MariaDB or MySQL server, such as --loose-sync_binlog=1, into the option's name with
// dashes and its value. The name is "" if arg is no long option.
func MySQLOption(arg string) (name, value string) {
	arg, ok := strings.CutPrefix(arg, "--")
	if !ok {
		return "", ""
	}
	name, value, _ = strings.Cut(arg, "=")
	return strings.TrimPrefix(strings.ReplaceAll(strings.ToLower(name), "_", "-"), "loose-"), value
}

// ConflictsWithMySQLReplication reports whether an argument of a MariaDB or MySQL server would defeat replication, or sets
// something that Holdfast sets differently.
func ConflictsWithMySQLReplication(arg string) bool {
	name, value := MySQLOption(arg)
	unless := func(allowed ...string) bool { return !slices.Contains(allowed, strings.ToLower(value)) }
	switch name {
	case "sync-binlog", "innodb-flush-log-at-trx-commit", "sync-relay-log":
		return unless("1")
	case "binlog-format":
		return unless("row")
	case "gtid-mode", "enforce-gtid-consistency", "gtid-strict-mode", "log-slave-updates", "log-replica-updates":
		return unless("", "1", "on", "true")
	case "bind-address":
		return unless("*", "0.0.0.0")
	case "log-bin":
		return unless("", "binlog")
	case "skip-networking", "read-only", "super-read-only", "wsrep-on":
		return unless("0", "off", "false")
	case "skip-log-bin", "disable-log-bin", "skip-grant-tables", "init-file", "relay-log", "relay-log-recovery", "gtid-domain-id",
		"binlog-do-db", "binlog-ignore-db", "replicate-do-db", "replicate-ignore-db", "replicate-do-table", "replicate-ignore-table",
		"replicate-wild-do-table", "replicate-wild-ignore-table", "replicate-rewrite-db", "slave-skip-errors", "replica-skip-errors",
		"init-rpl-role", "relay-log-index", "slave-exec-mode", "replica-exec-mode", "replicate-events-marked-for-skip", "transaction-read-only":
		return true
	}
	return strings.HasPrefix(name, "rpl-semi-sync-")
}

// DatabaseDurability says what a primary does while none of its standbys is available.
type DatabaseDurability string

// Durability settings.
const (
	DurabilityRequired  DatabaseDurability = "required"  // commits wait until a standby is back
	DurabilityPreferred DatabaseDurability = "preferred" // commits continue, and automatic failover is off until a standby is back
)

// DatabaseSpec makes a service a replicated database: one primary and synchronous standbys, each on its own node.
type DatabaseSpec struct {
	Engine     DatabaseEngine     `json:"engine"`
	Durability DatabaseDurability `json:"durability"`
	// Version is the server's major version, or "" if the image does not declare it. DataDir is the data directory in the
	// container. The API server derives both from the image.
	Version string `json:"version,omitempty"`
	DataDir string `json:"dataDir,omitempty"`

	Backup *BackupSpec `json:"backup,omitempty"` // nil for none
}

// BackupSpec schedules encrypted backups of a database. The primary's container writes them.
type BackupSpec struct {
	To          string   `json:"to"`                    // see ParseDestination; a directory is a path in the container
	Credentials string   `json:"credentials,omitempty"` // for S3: the path of a secret in the container
	Recipients  []string `json:"recipients"`            // age public keys
	Every       Duration `json:"every"`
	Keep        int      `json:"keep"` // number of backups; PostgreSQL's log is kept since the oldest
}

// BackupStatus is the state of a database's backups, by the clock of its primary.
type BackupStatus struct {
	Last     time.Time `json:"last,omitzero"`     // when the newest backup finished
	Archived time.Time `json:"archived,omitzero"` // all commits before then are in the archived log; PostgreSQL only
	Error    string    `json:"error,omitempty"`   // one line: why the last attempt failed
}

// MaxDatabaseReplicas limits the members of a database. PostgreSQL allows ten replication connections by default, and a clone takes two.
const MaxDatabaseReplicas = 5

// ReadOnlySuffix is appended to a database's service name to form the name that reaches its standbys.
const ReadOnlySuffix = "-ro"

// DataMount returns the first named volume that s mounts writable, which holds a database's data.
func (s *Spec) DataMount() (Mount, bool) {
	i := slices.IndexFunc(s.Mounts, func(m Mount) bool { return m.Type == "volume" && m.Source != "" && !m.ReadOnly })
	if i < 0 {
		return Mount{}, false
	}
	return s.Mounts[i], true
}

// IsInitScript reports whether m provides scripts that an official database image runs only when it creates a database.
func (m Mount) IsInitScript() bool {
	return strings.HasPrefix(path.Clean(m.Target)+"/", "/docker-entrypoint-initdb.d/")
}

// WithoutInitScripts returns s without the mounts of init scripts, which may exist on one node only.
func (s Spec) WithoutInitScripts() Spec {
	s.Mounts = slices.DeleteFunc(slices.Clone(s.Mounts), Mount.IsInitScript)
	return s
}

// DatabasePhase is the state of a database's failover state machine. See internal/plan/failover.
type DatabasePhase string

// Phases. A failover goes Active → Sealing → Promoting → Active. A switchover goes through Demoting first.
const (
	DatabaseActive    DatabasePhase = "active"    // Primary serves clients, or will once it runs
	DatabaseDemoting  DatabasePhase = "demoting"  // Primary stops committing
	DatabaseSealing   DatabasePhase = "sealing"   // all members stop replicating and report their log positions
	DatabasePromoting DatabasePhase = "promoting" // Primary leaves recovery and waits for a standby
)

// Database is the replication state of a database. It belongs to the data volume, and like the volume it outlives the app,
// because it records which node's copy is current. Members are identified by node ID.
type Database struct {
	App      string         `json:"app"`
	Volume   string         `json:"volume"`            // cluster-wide name; each member has a volume of this name
	Service  string         `json:"service,omitempty"` // "" while no service uses it
	Engine   DatabaseEngine `json:"engine"`
	ID       string         `json:"id"`                 // distinguishes this record from earlier ones for the volume
	Password string         `json:"password,omitempty"` // of Holdfast's own account; never returned by the API
	// SystemID and Version identify the data and its major version. They are "" until the first primary has started.
	SystemID string `json:"systemId,omitempty"`
	Version  string `json:"version,omitempty"`
	Port     uint16 `json:"port,omitempty"` // on which the server listens

	Members []DatabaseMember `json:"members"` // sorted by slot

	// Epoch increases whenever a member's orders change. Members never act on an older epoch.
	Epoch uint64 `json:"epoch"`
	// Timeline increases with each promotion, and no two promotions share a number.
	Timeline uint32        `json:"timeline,omitempty"`
	Phase    DatabasePhase `json:"phase"`
	Since    time.Time     `json:"since"`             // when Phase was entered
	Reason   string        `json:"reason,omitempty"`  // one line: why clients are not served; "" if Open
	Primary  string        `json:"primary,omitempty"` // while sealing, the former primary
	Replica  string        `json:"replica,omitempty"` // the replica that runs Primary; "" until there is one
	Open     bool          `json:"open,omitempty"`    // clients are routed to Replica

	// Sync lists the standbys of which one must store a commit before the primary acknowledges it. Voters adds those that
	// the primary may still accept from an earlier Sync. Both are sorted.
	Sync   []string `json:"sync,omitempty"`
	Voters []string `json:"voters,omitempty"`
	// Protected means that every acknowledged commit is on a voter or before Floor. See also CanFailOver.
	Protected bool             `json:"protected,omitempty"`
	Floor     DatabasePosition `json:"floor,omitzero"` // the log position of Primary when it was promoted
	// Risk says in one line why a failover would not succeed now, although the database is Open and Protected.
	Risk string `json:"risk,omitempty"`
	// LastStandby means that only one standby is streaming, and that it would have to wait for another after its promotion.
	LastStandby bool `json:"lastStandby,omitempty"`
	// Remedies lead out of the state in which clients or commits wait, in the order in which to try them.
	Remedies []DatabaseRemedy `json:"remedies,omitempty"`
	// Alone is when the primary lost its last standby; zero while it has one.
	Alone time.Time `json:"alone,omitzero"`
	// FailedOver is when the latest failover began. A switchover does not count.
	FailedOver time.Time `json:"failedOver,omitzero"`

	Successor string `json:"successor,omitempty"` // target of the switchover in progress
	Forced    string `json:"forced,omitempty"`    // member that an operator chose to promote although commits may be lost
}

// CanFailOver reports whether the loss of the primary would now lead to an automatic failover.
func (d *Database) CanFailOver() bool { return d.Protected && d.FailoverRisk() == "" }

// FailoverRisk says in one line why clients would not be served after the loss of a Protected database's primary, or returns "".
func (d *Database) FailoverRisk() string {
	if d.Risk == "" && d.LastStandby {
		return "the only standby would have no standby of its own"
	}
	return d.Risk
}

// DatabaseRemedy is a command for an operator.
type DatabaseRemedy struct {
	When    string `json:"when"` // such as "to continue without a standby"
	Command string `json:"command"`
}

// DatabaseMember is one copy of a database.
type DatabaseMember struct {
	Node     string `json:"node"`
	Slot     int    `json:"slot"`
	Rebuilds int    `json:"rebuilds,omitempty"` // increases when an operator asks for a new copy
}

// Member returns the member on node, or nil.
func (d *Database) Member(node string) *DatabaseMember {
	if i := slices.IndexFunc(d.Members, func(m DatabaseMember) bool { return m.Node == node }); i >= 0 {
		return &d.Members[i]
	}
	return nil
}

// Serves reports whether clients of the service's name and published ports are routed to replica.
func (d *Database) Serves(replica string) bool { return d.Open && d.Replica == replica }

// DatabasePosition is the end of a member's transaction log.
type DatabasePosition struct {
	Timeline uint32 `json:"timeline"`
	Offset   uint64 `json:"offset"` // PostgreSQL's LSN, a number of transactions, or a volume's generation
}

// Compare orders positions by timeline, then by offset.
func (p DatabasePosition) Compare(o DatabasePosition) int {
	return cmp.Or(cmp.Compare(p.Timeline, o.Timeline), cmp.Compare(p.Offset, o.Offset))
}

// MemberState is the observed state of a database member.
type MemberState string

// Member states.
const (
	MemberStarting     MemberState = "starting"     // also initializing, recovering, or waiting for orders or for a standby
	MemberPrimary      MemberState = "primary"      // writable, and the epoch's Sync is in effect and has the whole log
	MemberStandby      MemberState = "standby"      // streaming from the primary, and caught up
	MemberCatchingUp   MemberState = "catching-up"  // a standby that is behind or disconnected
	MemberCloning      MemberState = "cloning"      // copying the primary's data
	MemberRewinding    MemberState = "rewinding"    // undoing changes that the primary does not have
	MemberDemoted      MemberState = "demoted"      // stopped committing for a switchover
	MemberSealed       MemberState = "sealed"       // neither writes nor replicates until a later epoch
	MemberEmpty        MemberState = "empty"        // has no usable data
	MemberUnresponsive MemberState = "unresponsive" // its server hangs
	MemberFailed       MemberState = "failed"       // cannot continue; its replica is replaced
)

// MemberStatus is what a database member reports about itself.
type MemberStatus struct {
	State    MemberState      `json:"state"`
	Epoch    uint64           `json:"epoch,omitempty"`   // of the orders that State results from
	Detail   string           `json:"detail,omitempty"`  // one line
	Warning  string           `json:"warning,omitempty"` // one line: a problem that does not stop the member
	Position DatabasePosition `json:"position,omitzero"` // Offset is set only while sealed
	Port     uint16           `json:"port,omitempty"`    // on which the server listens
	// Risk says in one line why a standby, although it is streaming, could not take part in a failover, or why a primary should hand over.
	Risk string `json:"risk,omitempty"`
	// The remaining fields are reported by the primary. Lag is the log that each connected standby has yet to replay, in bytes, by node.
	SystemID string           `json:"systemId,omitempty"`
	Version  string           `json:"version,omitempty"`
	Lag      map[string]int64 `json:"lag,omitempty"`
	Backup   BackupStatus     `json:"backup,omitzero"`
}
