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

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/api"
	"github.com/holdfast/holdfast/internal/plan"
	"github.com/holdfast/holdfast/internal/store"
)

// deed is what one request does, for the audit log. A nil deed is of no request and records nothing.
type deed struct {
	entry   holdfast.AuditEntry
	record  record
	err     error
	written bool
}

type deedKey struct{}

func deedIn(ctx context.Context) *deed {
	d, _ := ctx.Value(deedKey{}).(*deed)
	return d
}

const (
	maxDetail    = 300
	maxObject    = 200
	auditTimeout = 5 * time.Second
)

func (s *Server) newDeed(ctx huma.Context, c caller, r rule) *deed {
	d := &deed{record: r.record, entry: holdfast.AuditEntry{
		Who: c.who, Role: c.role, From: c.from, Node: s.cfg.Info().Node, Operation: ctx.Operation().OperationID,
		App: oneLine(ctx.Param("app"), maxObject), Service: oneLine(ctx.Param("service"), maxObject), Outcome: holdfast.OutcomeDone,
	}}
	// An operation without that parameter ignores it, and runs.
	hasDryRun := slices.ContainsFunc(ctx.Operation().Parameters, func(p *huma.Param) bool { return p.Name == "dryRun" })
	if c.node || hasDryRun && ctx.Query("dryRun") == "true" {
		d.record = never
	}
	for _, object := range []string{ctx.Param("replica"), ctx.Param("volume"), ctx.Param("node"), ctx.Param("user"), ctx.Query("ref")} {
		if object != "" {
			d.about(object)
			break
		}
	}
	if r, ok := s.cfg.State.Snapshot().Replicas.Get(ctx.Param("replica")); ok {
		d.entry.App, d.entry.Service = r.App, r.Service
	}
	return d
}

// about names what the request is about.
func (d *deed) about(object string) {
	if d != nil {
		d.entry.Object = oneLine(object, maxObject)
	}
}

// detail adds what was decided, in words that are in the event log, too.
func (d *deed) detail(text string) {
	if d != nil {
		d.entry.Detail = oneLine(text, maxDetail)
	}
}

// end says how it went; the first error counts. Of errors the kind alone is kept: their text may repeat what was sent.
func (d *deed) end(err error) {
	if d == nil || err == nil || d.err != nil {
		return
	}
	d.err = err
	d.entry.Outcome, d.entry.Detail = holdfast.OutcomeFailed, strings.TrimPrefix(api.NewErrorResponse(err).Type, api.ErrorTypePrefix)
	if errors.Is(err, context.Canceled) {
		d.entry.Detail = "the caller left"
	}
	if errors.Is(err, holdfast.ErrForbidden) {
		d.entry.Outcome = holdfast.OutcomeRefused
	}
}

// with records the deed in the transaction that does it, so that there is no change without its entry.
func (d *deed) with(tx *store.Tx) {
	if d != nil && d.record != never {
		tx.Audit(d.entry)
	}
}

// update changes the state, and records who did.
func (s *Server) update(ctx context.Context, change func(*store.Snapshot, *store.Tx) error) error {
	d := deedIn(ctx)
	err := s.cfg.State.Update(ctx, func(snap *store.Snapshot, tx *store.Tx) error {
		if err := change(snap, tx); err != nil {
			return err
		}
		d.with(tx)
		return nil
	})
	if d != nil && err == nil {
		d.written = true
	}
	return err
}

// begun records what goes on from now for as long as the caller likes.
func (s *Server) begun(ctx context.Context) {
	if d := deedIn(ctx); d != nil && d.record == atOnce {
		d.entry.Outcome = holdfast.OutcomeBegun
		s.write(d)
	}
}

// write records a deed that its own transaction did not. When the state takes nothing, the agent's log has it alone:
// whoever is at the machine must be able to help while no majority is there.
func (s *Server) write(d *deed) {
	if d.record == never || d.written || !s.told.first(d.entry, s.cfg.Now()) {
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

// told keeps what is repeated from filling the log: of connections into one replica, and of equal failures, one entry a minute.
type told struct {
	mu   sync.Mutex
	last map[holdfast.AuditEntry]time.Time
}

const (
	toldAgain = time.Minute
	toldMost  = 4096
)

func (t *told) first(e holdfast.AuditEntry, now time.Time) bool {
	if e.Outcome == holdfast.OutcomeDone {
		return true
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if last, ok := t.last[e]; ok && now.Sub(last) < toldAgain {
		return false
	}
	if t.last == nil || len(t.last) >= toldMost {
		t.last = map[holdfast.AuditEntry]time.Time{}
	}
	t.last[e] = now
	return true
}

// detailOf says what actions change.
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

// oneLine makes text fit for a log that is read on terminals.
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
