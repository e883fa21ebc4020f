// Package database runs one member of a replicated database.
//
// The main process of a database's container is the Manager, which is the holdfast binary mounted into the unmodified image.
// It starts the server through the image's entrypoint, and runs the engine's own tools to clone and rewind. The agent sends
// it Orders and gets its status through a Client. Without new orders it keeps its role, so replication does not depend on the
// agent or on the cluster's quorum. internal/plan/failover decides the orders.
//
// Each engine has a subpackage that implements Engine. They may import package driver, package holdfast, internal/sys and
// libraries.
package database

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"net/netip"

	"github.com/holdfast/holdfast/internal/database/backup"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Paths in a database's container.
const (
	ProgramPath = "/.holdfast/holdfast"    // the manager's binary
	ConfigPath  = "/.holdfast/config.json" // Config
	StatePath   = "/.holdfast/state"       // a directory that belongs to the data volume, but is outside its data
	RunPath     = "/.holdfast/run"         // a tmpfs
)

// Account is the superuser with which managers control and replicate their servers.
const Account = "holdfast_manager"

// ManagerPort is the TCP port on which the manager listens in its container.
const ManagerPort = 7432

// Config is the part of a member's settings that is fixed for the life of its container.
type Config struct {
	Engine   holdfast.DatabaseEngine `json:"engine"`
	ID       string                  `json:"id"`       // holdfast.Database.ID
	Node     string                  `json:"node"`     // this member
	Password string                  `json:"password"` // of Holdfast's account in the database
	DataDir  string                  `json:"dataDir"`
	Command  []string                `json:"command"` // the entrypoint and command that would start the server without Holdfast

	Backup *BackupConfig `json:"backup,omitempty"` // nil for none
}

// ManagerCommand is the subcommand of the binary that runs the manager. With one of these arguments it runs a tool instead.
const (
	ManagerCommand = "database-manager"

	TakeTool  = "take"  // takes a backup, and prints its backup.Base
	FlushTool = "flush" // archives the log up to now
	ListTool  = "list"  // prints a list of backup.Series
	SendTool  = "send"  // reads a list of object names, and prints backup.Send's stream
)

// Role is what a member is ordered to be.
type Role string

// Roles.
const (
	Wait   Role = "wait"   // do nothing: the database has no data yet
	Lead   Role = "lead"   // be the primary
	Demote Role = "demote" // stop committing, after sending the whole log to the standbys
	Seal   Role = "seal"   // neither write nor replicate, and report the log position
	Follow Role = "follow" // be a standby of Source
)

// Orders tell a member what to do in one epoch.
type Orders struct {
	Epoch uint64 `json:"epoch"`
	Role  Role   `json:"role"`
	// SystemID and Version are those of the database. If they are "", the primary creates a database or adopts the one in its volume.
	SystemID string `json:"systemId,omitempty"`
	Version  string `json:"version,omitempty"`
	Timeline uint32 `json:"timeline,omitempty"` // the primary's

	// For Lead.
	Promote    bool     `json:"promote,omitempty"`    // leave recovery, if that has not happened yet
	Sync       []string `json:"sync,omitempty"`       // see holdfast.Database.Sync
	Members    []string `json:"members,omitempty"`    // the other members, for which the log is retained
	Checkpoint bool     `json:"checkpoint,omitempty"` // a switchover follows

	// For Follow.
	Source   netip.AddrPort `json:"source,omitzero"`    // the primary's address; invalid while it has no replica
	Rebuilds int            `json:"rebuilds,omitempty"` // see holdfast.DatabaseMember
}

// OrdersFor returns the orders of the member on node. source is the address of db.Replica.
func OrdersFor(db *holdfast.Database, node string, source netip.Addr) Orders {
	o := Orders{Epoch: db.Epoch, Role: Wait, SystemID: db.SystemID, Version: db.Version, Timeline: db.Timeline}
	switch {
	case db.Phase == holdfast.DatabaseSealing:
		o.Role = Seal
	case db.Primary == node && db.Phase == holdfast.DatabaseDemoting:
		o.Role = Demote
	case db.Primary == node:
		o.Role, o.Promote, o.Sync, o.Checkpoint = Lead, db.Phase == holdfast.DatabasePromoting, db.Sync, db.Successor != ""
		for _, m := range db.Members {
			if m.Node != node {
				o.Members = append(o.Members, m.Node)
			}
		}
	case db.SystemID != "":
		o.Role, o.Source = Follow, netip.AddrPortFrom(source, db.Port)
		if !source.IsValid() {
			o.Source = netip.AddrPort{}
		}
		if m := db.Member(node); m != nil {
			o.Rebuilds = m.Rebuilds
		}
	}
	return o
}

// Engine controls one database server. The manager calls one method at a time, and cancels ctx when the orders change. Each
// method starts from whatever state the server and its files are in, also after a power cut. Any other error than ctx's ends
// the replica.
//
// An Engine that is also an http.Handler gets the requests of other members below PeerPath, concurrently with these calls.
type Engine interface {
	// The methods of Source, and of backup.LogSource if it has them, are called from the first report of MemberPrimary until
	// shortly after the member gets another role.
	backup.Source
	// Size returns an upper bound of the data's size, in bytes.
	Size() uint64

	// Lead makes the server the primary, and monitors it until ctx is done. It reports MemberPrimary only once o.Sync is in
	// effect and, unless it is empty, one of its members has the whole log. If it cannot continue o.Timeline, it acts like Seal.
	Lead(ctx context.Context, o Orders, m Monitor) error
	// Follow makes the server a standby, by rewinding or cloning if necessary, and monitors it until ctx is done.
	Follow(ctx context.Context, o Orders, m Monitor) error
	// Seal stops all writing and replication, reports MemberSealed or MemberEmpty, and waits until ctx is done.
	Seal(ctx context.Context, o Orders, m Monitor) error
	// Demote makes a primary stop committing: cleanly until ctx is done, and then immediately.
	Demote(ctx context.Context)
	// Stop shuts the server down: cleanly until ctx is done, and then immediately. It returns once the server has exited.
	Stop(ctx context.Context)
}

// Monitor is the manager as an Engine sees it.
type Monitor interface {
	// Report publishes the member's status. The manager fills in the epoch.
	Report(holdfast.MemberStatus)
	// Leased reports whether the agent has recently confirmed that the node holds its lease.
	Leased() bool
}

// token returns the credential with which the agent and other members call the manager.
func token(password string) string {
	mac := hmac.New(sha256.New, []byte(password))
	mac.Write([]byte("manager"))
	return hex.EncodeToString(mac.Sum(nil))
}
