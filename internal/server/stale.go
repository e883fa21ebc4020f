package server

import (
	"slices"
	"strconv"
	"time"

	"github.com/danielgtaylor/huma/v2"
	"github.com/danielgtaylor/huma/v2/adapters/humago"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// stale returns nil while the node has a quorum.
func (s *Server) stale() *api.Stale {
	if s.cfg.Stale == nil {
		return nil
	}
	switch confirmed, stale := s.cfg.Stale(); {
	case !stale:
		return nil
	case confirmed.IsZero():
		return &api.Stale{AgeSeconds: -1}
	default:
		return &api.Stale{AgeSeconds: max(0, int64(s.cfg.Now().Sub(confirmed).Seconds()))}
	}
}

// disksFull reports whether full disks keep the state from being written. A node without quorum cannot know.
func (s *Server) disksFull() (since time.Time, full bool) {
	if s.cfg.DisksFull == nil || s.stale() != nil {
		return time.Time{}, false
	}
	return s.cfg.DisksFull()
}

// checkWritable returns ErrUnavailable while the disks are full. Predictions assume that the cluster can react to a fault.
func (s *Server) checkWritable() error {
	if _, full := s.disksFull(); full {
		return holdfast.Errorf(holdfast.ErrUnavailable, "not safe: %s: %s", api.DisksFullText, api.DisksFullAdvice)
	}
	return nil
}

// localOperations are the operations allowed with Config.LocalOnly.
var localOperations = []string{
	"openapi", "info", "get-caller", "get-cluster", "list-nodes", "get-node", "events", "list-audit", "list-routes", "list-alerts", "watch-overview", "list-diffs",
	"list-apps", "get-app", "list-services", "get-service", "list-releases", "list-replicas", "get-replica", "logs",
	"list-volumes", "get-volume", "list-snapshots", "export-volume", "recover-cluster", "readdress-cluster",
}

// allowStale limits remote users to status requests while the node has no quorum, because it cannot know whether they
// have been removed.
func (s *Server) allowStale(c caller, op string, r rule) error {
	if c.user == "" || s.stale() == nil || (r.role == viewer || r.role == scraper || r.role == anyUser) && r.audit == auditNever && op != "logs" {
		return nil
	}
	return holdfast.Errorf(holdfast.ErrUnavailable, "this node has no quorum and cannot check that %s is still admitted: "+
		"use another member, or run the command on the node itself", c.who)
}

// markStale is the middleware that sets StaleHeader and DisksFullHeader, and enforces Config.LocalOnly.
func (s *Server) markStale(ctx huma.Context, next func(huma.Context)) {
	if stale := s.stale(); stale != nil {
		ctx.SetHeader(api.StaleHeader, strconv.FormatInt(stale.AgeSeconds, 10))
	}
	if _, full := s.disksFull(); full {
		ctx.SetHeader(api.DisksFullHeader, "true")
	}
	if s.cfg.LocalOnly && !slices.Contains(localOperations, ctx.Operation().OperationID) {
		_, w := humago.Unwrap(ctx)
		writeProblem(w, holdfast.Errorf(holdfast.ErrUnavailable, "the agent is waiting for quorum and serves only status, logs and volume export: see `holdfast cluster status`"))
		return
	}
	next(ctx)
}
