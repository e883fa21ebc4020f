package server

import (
	"context"
	"path"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/holdfast/holdfast/internal/plan"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

type memberInput struct {
	ServicePath
	DryRun bool   `query:"dryRun" doc:"Only report what would change"`
	Node   string `query:"node" maxLength:"253" doc:"Name or ID of the member's node; optional for a switchover"`
}

type memberAction func(snap *store.Snapshot, app, service, node string, now time.Time) ([]plan.Action, error)

// onMember returns the handler of an action on one member of a database.
func (s *Server) onMember(decide memberAction, needsNode bool) func(context.Context, *memberInput) (api.Changes, error) {
	return func(ctx context.Context, in *memberInput) (api.Changes, error) {
		if needsNode && in.Node == "" {
			return api.Changes{}, holdfast.Errorf(holdfast.ErrInvalid, "query parameter node is missing")
		}
		return s.commitService(ctx, in.ServicePath, in.DryRun, func(snap *store.Snapshot, now time.Time) ([]plan.Action, error) {
			node := in.Node
			for id, n := range snap.Nodes.All("") {
				if n.Name == in.Node && !snap.Removed(id) {
					node = id
				}
			}
			for _, r := range viewReplicas(snap, in.App, in.Service, false) {
				if in.Node != "" && r.Status.Pod.Node == in.Node {
					node = r.Node
				}
			}
			return decide(snap, in.App, in.Service, node, now)
		})
	}
}

// releaseSeries matches 11.4 in 1:11.4.2+maria~ubu2404.
var releaseSeries = regexp.MustCompile(`\d+\.\d+`)

// describeDatabase sets a database's version and data directory as the official images define them. img is zero
// in a dry run without the image.
func describeDatabase(spec *holdfast.Spec, img api.Image) error {
	if spec.Database == nil {
		return nil
	}
	lookup := func(env []string, name string) (value string) {
		for _, entry := range env {
			if v, ok := strings.CutPrefix(entry, name+"="); ok {
				value = v
			}
		}
		return value
	}
	db := *spec.Database
	if db.Engine == holdfast.Postgres {
		db.Version, db.DataDir = lookup(img.Env, "PG_MAJOR"), lookup(slices.Concat(img.Env, spec.Process.Env), "PGDATA")
	} else {
		db.Version, db.DataDir = releaseSeries.FindString(lookup(img.Env, strings.ToUpper(string(db.Engine))+"_VERSION")), "/var/lib/mysql"
		for _, arg := range spec.Process.Command {
			if name, value := holdfast.MySQLOption(arg); name == "datadir" {
				db.DataDir = value
			}
		}
	}
	switch {
	case path.IsAbs(db.DataDir):
		db.DataDir = path.Clean(db.DataDir)
	case db.Engine != holdfast.Postgres:
		return holdfast.Errorf(holdfast.ErrInvalid, "the command must set the data directory as --datadir=PATH, with an absolute path")
	case img.Digest != "":
		return holdfast.Errorf(holdfast.ErrInvalid, "x-holdfast.database is postgres, but neither the image nor the service sets PGDATA to an absolute path: use a PostgreSQL image")
	}
	spec.Database = &db
	return nil
}
