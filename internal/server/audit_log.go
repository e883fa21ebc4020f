package server

import (
	"context"
	"time"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func (s *Server) routeAudit() {
	handleStream(s, operation("GET /v1/audit", "list-audit", "users", "Stream the audit log, oldest first"), s.audit)
}

type auditInput struct {
	App    string    `query:"app" doc:"Only entries for this app"`
	Since  time.Time `query:"since" doc:"Only entries at or after this time"`
	Tail   int       `query:"tail" default:"-1" doc:"Maximum number of newest existing entries; negative means all"`
	Follow bool      `query:"follow" doc:"Keep streaming new entries"`
}

// audit streams the audit entries that the caller may see.
func (s *Server) audit(ctx context.Context, in *auditInput, emit func(holdfast.AuditEntry) error) error {
	c := callerIn(ctx)
	return tailTable(ctx, s.cfg.State, func(snap *store.Snapshot) store.Table[holdfast.AuditEntry] { return snap.Audit },
		func(e *holdfast.AuditEntry) bool {
			return c.sees(e.App) && (in.App == "" || e.App == in.App) && !e.Time.Before(in.Since)
		}, in.Tail, in.Follow, emit)
}
