package server

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode"

	"github.com/danielgtaylor/huma/v2"

	"github.com/holdfast/holdfast/internal/plan"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// auditRecord collects the audit log entry of one request. A nil value records nothing.
type auditRecord struct {
	entry   holdfast.AuditEntry
	mode    auditMode
	err     error
	written bool
}

type auditKey struct{}

func auditFrom(ctx context.Context) *auditRecord {
	d, _ := ctx.Value(auditKey{}).(*auditRecord)
	return d
}

const (
	maxDetail    = 300
	maxObject    = 200
	auditTimeout = 5 * time.Second
)

func (s *Server) newAuditRecord(ctx huma.Context, c caller, r rule) *auditRecord {
	d := &auditRecord{mode: r.audit, entry: holdfast.AuditEntry{
		Who: c.who, Role: c.role, From: c.from, Node: s.cfg.Info().Node, Operation: ctx.Operation().OperationID,
		App: oneLine(ctx.Param("app"), maxObject), Service: oneLine(ctx.Param("service"), maxObject), Outcome: holdfast.OutcomeDone,
	}}
	// An operation without a dryRun parameter ignores it and runs, so it must be audited.
	hasDryRun := slices.ContainsFunc(ctx.Operation().Parameters, func(p *huma.Param) bool { return p.Name == "dryRun" })
	if c.node || hasDryRun && ctx.Query("dryRun") == "true" {
		d.mode = auditNever
	}
	for _, object := range []string{ctx.Param("replica"), ctx.Param("volume"), ctx.Param("node"), ctx.Param("user"), ctx.Param("secret"), ctx.Query("ref")} {
		if object != "" {
			d.setObject(object)
			break
		}
	}
	if r, ok := s.cfg.State.Snapshot().Replicas.Get(ctx.Param("replica")); ok {
		d.entry.App, d.entry.Service = r.App, r.Service
	}
	return d
}

// setObject records the object that the request concerns.
func (d *auditRecord) setObject(object string) {
	if d != nil {
		d.entry.Object = oneLine(object, maxObject)
	}
}

// setDetail records what was changed, in the words of the event log.
func (d *auditRecord) setDetail(text string) {
	if d != nil {
		d.entry.Detail = oneLine(text, maxDetail)
	}
}

// setError records a failure; the first error wins. Only the error's kind is stored, because its text may repeat request
// data.
func (d *auditRecord) setError(err error) {
	if d == nil || err == nil || d.err != nil {
		return
	}
	d.err = err
	d.entry.Outcome, d.entry.Detail = holdfast.OutcomeFailed, strings.TrimPrefix(api.NewErrorResponse(err).Type, api.ErrorTypePrefix)
	if errors.Is(err, context.Canceled) {
		d.entry.Detail = "the caller disconnected"
	}
	if errors.Is(err, holdfast.ErrForbidden) {
		d.entry.Outcome = holdfast.OutcomeRefused
	}
}

// addTo adds the entry to the transaction that makes the change, so that no change goes unaudited.
func (d *auditRecord) addTo(tx *store.Tx) {
	if d != nil && d.mode != auditNever {
		tx.Audit(d.entry)
	}
}

// update changes the cluster state and writes the audit entry in the same transaction.
func (s *Server) update(ctx context.Context, change func(*store.Snapshot, *store.Tx) error) error {
	d := auditFrom(ctx)
	err := s.cfg.State.Update(ctx, func(snap *store.Snapshot, tx *store.Tx) error {
		if err := change(snap, tx); err != nil {
			return err
		}
		d.addTo(tx)
		return nil
	})
	if d != nil && err == nil {
		d.written = true
	}
	return err
}

// auditStart writes the audit entry of a long-lived request when it starts.
func (s *Server) auditStart(ctx context.Context) {
	if d := auditFrom(ctx); d != nil && d.mode == auditOnStart {
		d.entry.Outcome = holdfast.OutcomeBegun
		s.writeAudit(d)
	}
}

// writeAudit stores an audit entry that no transaction has stored. If the store fails, the entry goes only to the agent's
// log, because a local admin must be able to work without quorum.
func (s *Server) writeAudit(d *auditRecord) {
	if d.mode == auditNever || d.written || !s.auditLimiter.allow(d.entry, s.cfg.Now()) {
		return
	}
	d.written = true
	ctx, cancel := context.WithTimeout(context.Background(), auditTimeout)
	defer cancel()
	err := errors.New("no quorum")
	if s.stale() == nil {
		err = s.cfg.State.Update(ctx, func(_ *store.Snapshot, tx *store.Tx) error { tx.Audit(d.entry); return nil })
	}
	if err != nil {
		s.cfg.Log.Warn("write the audit log", slog.Any("err", err), slog.String("who", d.entry.Who), slog.String("operation", d.entry.Operation),
			slog.String("app", d.entry.App), slog.String("object", d.entry.Object), slog.String("outcome", string(d.entry.Outcome)))
	}
}

// auditLimiter limits repeated audit entries, such as connections to one replica or identical failures, to one per minute.
type auditLimiter struct {
	mu   sync.Mutex
	last map[holdfast.AuditEntry]time.Time
}

const (
	auditRepeatInterval = time.Minute
	auditLimiterSize    = 4096
)

func (t *auditLimiter) allow(e holdfast.AuditEntry, now time.Time) bool {
	if e.Outcome == holdfast.OutcomeDone {
		return true
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if last, ok := t.last[e]; ok && now.Sub(last) < auditRepeatInterval {
		return false
	}
	if t.last == nil || len(t.last) >= auditLimiterSize {
		t.last = map[holdfast.AuditEntry]time.Time{}
	}
	t.last[e] = now
	return true
}

// detailOf summarizes actions for the audit log.
func detailOf(actions []plan.Action) string {
	var texts []string
	for _, a := range actions {
		if !a.Quiet && !a.Note {
			texts = append(texts, a.Text)
		}
	}
	if len(texts) == 0 {
		return "nothing to change"
	}
	return strings.Join(texts, "; ")
}

// oneLine replaces unprintable characters and truncates text, so that it is safe to show on a terminal.
func oneLine(text string, most int) string {
	text = strings.Map(func(r rune) rune {
		if !unicode.IsPrint(r) {
			return '?'
		}
		return r
	}, text)
	if len(text) <= most {
		return text
	}
	cut := most
	for cut > 0 && text[cut]&0xc0 == 0x80 {
		cut--
	}
	return text[:cut] + "…"
}
