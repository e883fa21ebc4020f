package mysql

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast/holdfast/internal/database"
	"github.com/holdfast/holdfast/internal/database/driver"
	"github.com/holdfast/holdfast/internal/sys/pause"
)

// source is the state that the primary's manager shares with the handlers of its standbys' requests.
type source struct {
	timeline uint32
	ended    context.Context // done once the member stops being the primary
	end      context.CancelFunc
	copying  chan struct{} // has an element during a clone or backup; the servers allow only one
	cloners  atomic.Int32  // standbys that are being cloned, or wait for their turn
	delayed  atomic.Int32  // standbys whose clone waits for a client's load

	schemaChecked time.Time // used only by Lead

	mu       sync.Mutex
	admitted bool     // the replication accounts exist
	sync     []string // the standbys that have their own
	heard    time.Time
	contacts map[string]contact
	commits  string       // the server's count of acknowledged commits
	stalled  time.Time    // since when commits wait and that count stands still; zero if they do not
	logged   transactions // when primaryLog last read it
	reset    bool
}

type contact struct {
	at  time.Time
	lag int64
}

func (e *Engine) startSource(timeline uint32) *source {
	s := &source{timeline: timeline, copying: make(chan struct{}, 1), heard: time.Now(), contacts: map[string]contact{}}
	s.ended, s.end = context.WithCancel(context.Background())
	e.source.Store(s)
	return s
}

func (e *Engine) endSource() {
	if s := e.source.Swap(nil); s != nil {
		s.end()
	}
}

func (s *source) update(f func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f()
}

// silence returns the time since a synchronous standby last called. A sealed one does not.
func (s *source) silence() (d time.Duration) {
	s.update(func() { d = time.Since(s.heard) })
	return d
}

// lag returns the lag of the standbys that stream.
func (s *source) lag() map[string]int64 {
	lags := map[string]int64{}
	s.update(func() {
		for node, c := range s.contacts {
			if time.Since(c.at) < isolatedAfter {
				lags[node] = c.lag
			}
		}
	})
	return lags
}

// noteCommits records the server's counters, and returns for how long commits have been waiting in vain.
func (s *source) noteCommits(waiting bool, commits string) (d time.Duration) {
	s.update(func() {
		switch {
		case !waiting || commits != s.commits:
			s.stalled, s.commits = time.Time{}, commits
		case s.stalled.IsZero():
			s.stalled, d = time.Now(), 1
		default:
			d = time.Since(s.stalled)
		}
	})
	return d
}

// Paths of the standbys' requests.
const (
	followPath = database.PeerPath + "follow"
	clonePath  = database.PeerPath + "clone"
)

// peerRequest is the body of both requests.
type peerRequest struct {
	Node     string `json:"node"`
	Timeline uint32 `json:"timeline"`
	Lag      *int64 `json:"lag,omitempty"` // bytes received and not yet applied; nil unless the standby streams
}

// primaryState is the response at followPath.
type primaryState struct {
	Log         transactions `json:"log"`
	Synchronous bool         `json:"synchronous"` // the standby has its own account
	Stalled     bool         `json:"stalled"`     // commits wait for an acknowledgment in vain
	TLS         bool         `json:"tls"`
}

// errorTrailer reports the failure of a clone after the response has begun.
const errorTrailer = "Holdfast-Error"

// ServeHTTP serves the managers of standbys. The manager has authenticated them.
func (e *Engine) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var req peerRequest
	body, err := io.ReadAll(io.LimitReader(r.Body, 4<<10))
	if err == nil {
		err = json.Unmarshal(body, &req)
	}
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	var state primaryState
	s, admitted := e.source.Load(), false
	if s != nil && s.timeline == req.Timeline {
		s.update(func() {
			admitted, state.Synchronous, state.Stalled = s.admitted, slices.Contains(s.sync, req.Node), !s.stalled.IsZero()
			if state.Synchronous {
				s.heard = time.Now()
			}
			if req.Lag != nil {
				s.contacts[req.Node] = contact{time.Now(), *req.Lag}
			}
		})
	}
	switch {
	case !admitted:
		http.Error(w, fmt.Sprintf("it is not the primary of timeline %d yet", req.Timeline), http.StatusConflict)
	case r.URL.Path == clonePath:
		err = e.serveClone(w, r, s)
	default:
		err = e.serveState(w, r, s, state)
	}
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
	}
}

func (e *Engine) serveState(w http.ResponseWriter, r *http.Request, s *source, state primaryState) error {
	cipher, err := e.fetch(r.Context(), "SHOW SESSION STATUS LIKE 'Ssl_cipher'")
	if err == nil {
		state.Log, err = e.primaryLog(r.Context(), s)
	}
	if err == nil {
		state.TLS = cipher["value"] != ""
		json.NewEncoder(w).Encode(state) //nolint:errcheck // the standby asks again
	}
	return err
}

func (e *Engine) serveClone(w http.ResponseWriter, r *http.Request, s *source) error {
	if err := e.awaitLoad(r.Context(), s); err != nil {
		return err
	}
	s.cloners.Add(1)
	defer s.cloners.Add(-1)
	return e.whileCopying(r.Context(), s, func(ctx context.Context) error {
		w.Header().Set("Trailer", errorTrailer)
		err := http.NewResponseController(w).Flush()
		if err == nil {
			err = e.sendClone(ctx, w)
		}
		if err != nil {
			w.Header().Set(errorTrailer, err.Error())
		}
		return nil
	})
}

// awaitLoad waits while a client loads data without logging it, as a dump of a MySQL server with GTIDs does. Such a dump first makes
// the standbys ask for a clone, which would silently lack the rest of it.
func (e *Engine) awaitLoad(ctx context.Context, s *source) error {
	s.delayed.Add(1)
	defer s.delayed.Add(-1)
	for e.traits().unlogged != "" {
		if loading, err := e.fetch(ctx, e.traits().unlogged); loading == nil {
			return err
		}
		if err := pause.For(ctx, 2*driver.SlowPoll); err != nil {
			return err
		}
	}
	return nil
}

// detail explains why clones wait, or returns "".
func (s *source) detail() string {
	if s.delayed.Load() == 0 {
		return ""
	}
	return "standbys are copied once the session with sql_log_bin = 0 has ended, or been idle for a minute"
}

// call sends a request to the primary's manager. The caller closes the response's body.
func (s *standby) call(ctx context.Context, path string, lag *int64) (*http.Response, error) {
	if !s.orders.Source.IsValid() {
		return nil, errors.New("waiting for the primary to start")
	}
	body, err := json.Marshal(peerRequest{Node: s.Node, Timeline: s.orders.Timeline, Lag: lag})
	if err != nil {
		return nil, err
	}
	resp, err := s.peers.CallPrimary(ctx, s.orders.Source.Addr(), path, body)
	if err != nil {
		return nil, fmt.Errorf("ask the primary: %v", err) //nolint:errorlint // a timeout there must not count as one of the local server
	}
	return resp, nil
}

// ask returns the primary's state.
func (s *standby) ask(ctx context.Context, lag *int64) (state primaryState, _ error) {
	ctx, cancel := context.WithTimeout(ctx, driver.HangTimeout)
	defer cancel()
	resp, err := s.call(ctx, followPath, lag)
	if err != nil {
		return state, err
	}
	defer resp.Body.Close()
	if err := json.NewDecoder(io.LimitReader(resp.Body, 1<<20)).Decode(&state); err != nil {
		return state, errors.New("read the primary's state: " + err.Error())
	}
	return state, nil
}
