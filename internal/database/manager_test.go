package database

import (
	"bytes"
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"
	"unicode"

	"github.com/holdfast/holdfast/internal/database/backup"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// obedient is an engine that reaches each role at once.
type obedient struct {
	follows, leads, stops atomic.Int32
	fail                  error
}

func (e *obedient) reach(ctx context.Context, m Monitor, state holdfast.MemberState) error {
	if e.fail != nil {
		return e.fail
	}
	m.Report(holdfast.MemberStatus{State: state})
	<-ctx.Done()
	return ctx.Err()
}

func (e *obedient) Lead(ctx context.Context, _ Orders, m Monitor) error {
	e.leads.Add(1)
	return e.reach(ctx, m, holdfast.MemberPrimary)
}

func (e *obedient) Follow(ctx context.Context, _ Orders, m Monitor) error {
	e.follows.Add(1)
	return e.reach(ctx, m, holdfast.MemberStandby)
}

func (e *obedient) Seal(ctx context.Context, _ Orders, m Monitor) error {
	return e.reach(ctx, m, holdfast.MemberSealed)
}

func (e *obedient) Demote(ctx context.Context) { e.Stop(ctx) }

func (*obedient) Size() uint64 { return 0 }

func (*obedient) WriteBase(context.Context, io.Writer) (backup.Base, error) {
	return backup.Base{}, nil
}

func (e *obedient) Stop(context.Context) { e.stops.Add(1) }

// managed runs a manager until stop is called, which returns Run's result.
func managed(t *testing.T, e Engine, id, state string) (c *Client, stop func() error) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() {
		done <- NewManager(Config{ID: id, Password: "secret"}, e, state, slog.New(slog.DiscardHandler)).Run(ctx, l)
	}()
	c = NewClient(netip.MustParseAddrPort(l.Addr().String()))
	t.Cleanup(c.Close)
	return c, func() error { cancel(); return <-done }
}

func await(t *testing.T, c *Client, o Orders, state holdfast.MemberState) holdfast.MemberStatus {
	t.Helper()
	for range 60 {
		st, err := c.Sync(t.Context(), "secret", o, true)
		if err != nil {
			t.Fatal(err)
		}
		if st.State == state {
			return st
		}
	}
	t.Fatalf("the member does not become %s", state)
	return holdfast.MemberStatus{}
}

func TestSealSurvivesARestart(t *testing.T) {
	state, e := t.TempDir(), &obedient{}
	c, stop := managed(t, e, "one", state)
	if st := await(t, c, Orders{Epoch: 5, Role: Seal}, holdfast.MemberSealed); st.Epoch != 5 {
		t.Errorf("sealed in epoch %d", st.Epoch)
	}
	if err := stop(); err != nil || e.stops.Load() != 1 {
		t.Fatalf("stop: %v, after %d stops of the server", err, e.stops.Load())
	}
	c, stop = managed(t, e, "one", state)
	for range 2 { // the second call waits for a change
		await(t, c, Orders{Epoch: 4, Role: Lead}, holdfast.MemberStarting)
	}
	await(t, c, Orders{Epoch: 6, Role: Follow}, holdfast.MemberStandby)
	if err := stop(); err != nil || e.leads.Load() != 0 {
		t.Fatalf("stop: %v; it led %d times in an older epoch", err, e.leads.Load())
	}
	c, stop = managed(t, e, "another record", state)
	defer stop()
	await(t, c, Orders{Epoch: 1, Role: Lead}, holdfast.MemberPrimary)
}

func TestNewEpochDoesNotInterruptAStandby(t *testing.T) {
	e := &obedient{}
	c, stop := managed(t, e, "one", t.TempDir())
	defer stop()
	for epoch := range uint64(3) {
		await(t, c, Orders{Epoch: epoch + 1, Role: Follow, Timeline: 1}, holdfast.MemberStandby)
	}
	await(t, c, Orders{Epoch: 4, Role: Seal}, holdfast.MemberSealed)
	if n := e.follows.Load(); n != 1 {
		t.Errorf("Follow was called %d times", n)
	}
}

func TestEngineFailureIsReported(t *testing.T) {
	c, stop := managed(t, &obedient{fail: errors.New("no\ntools\x1b")}, "one", t.TempDir())
	c.Node = "another"
	if _, err := c.Sync(t.Context(), "secret", Orders{Epoch: 9, Role: Lead}, true); err == nil || !strings.Contains(err.Error(), "421") {
		t.Errorf("orders for another member: %v", err)
	}
	c.Node = ""
	if _, err := c.Sync(t.Context(), "guess", Orders{Epoch: 9, Role: Lead}, true); err == nil || !strings.Contains(err.Error(), "401") {
		t.Errorf("with a wrong password: %v", err)
	}
	if st := await(t, c, Orders{Epoch: 1, Role: Lead}, holdfast.MemberFailed); st.Detail != "no tools" {
		t.Errorf("the detail is %q", st.Detail)
	}
	if err := stop(); err == nil {
		t.Error("Run returned no error")
	}
}

func FuzzResponse(f *testing.F) {
	f.Add([]byte(`{"sequence":2,"status":{"state":"primary","detail":"\u001b[2J","lag":{"b":1,"stranger":2}}}`))
	f.Add([]byte(`{"status":{"warning":"` + strings.Repeat("x", 2*maxText) + `"}}`))
	f.Fuzz(func(t *testing.T, text []byte) {
		got, err := decodeResponse(bytes.NewReader(text), Orders{Members: []string{"b"}})
		st := got.Status
		if err == nil && (len(st.Lag) > 1 || len([]rune(st.Warning)) > maxText || strings.ContainsFunc(st.Detail+st.Warning, unicode.IsControl)) {
			t.Errorf("accepted %+v", st)
		}
	})
}

func FuzzRequest(f *testing.F) {
	f.Add([]byte(`{"orders":{"epoch":3,"role":"follow","source":"10.0.0.1:5432"},"leased":true}`))
	f.Fuzz(func(t *testing.T, text []byte) {
		ctx, cancel := context.WithCancel(t.Context())
		cancel() // do not wait for a new status
		req, w := httptest.NewRequestWithContext(ctx, http.MethodPost, "/", bytes.NewReader(text)), httptest.NewRecorder()
		req.Header.Set("Authorization", "Bearer "+token(""))
		if NewManager(Config{}, nil, "", nil).ServeHTTP(w, req); w.Code != http.StatusOK && w.Code != http.StatusBadRequest {
			t.Errorf("status %d", w.Code)
		}
	})
}
