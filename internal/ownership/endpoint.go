package ownership

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"sync"
)

// Token returns a replica's bearer token: its ID and an HMAC of the ID under its service's secret.
func Token(secret, replica string) string {
	mac := hmac.New(sha256.New, []byte(secret))
	io.WriteString(mac, "holdfast owned sessions\n"+replica) //nolint:errcheck // it never fails
	return replica + "." + hex.EncodeToString(mac.Sum(nil))
}

// SplitToken splits a token into its replica ID and MAC, without verifying it.
func SplitToken(token string) (replica, mac string, err error) {
	i := strings.LastIndexByte(token, '.')
	if i < 1 {
		return "", "", errors.New("not a token")
	}
	return token[:i], token[i+1:], nil
}

// CheckToken reports whether token is valid.
func CheckToken(secret, token string) bool {
	replica, _, err := SplitToken(token)
	return err == nil && hmac.Equal([]byte(token), []byte(Token(secret, replica)))
}

// Holder is an authenticated replica that calls the endpoint.
type Holder struct {
	Replica  string
	Registry *Registry
	Ending   <-chan struct{} // closed when the replica is told to stop
	// Gone reports whether another replica has ended, so that its sessions may be taken over. Nil means never.
	Gone func(replica string) bool
}

// Headers of the endpoint.
const (
	epochHeader = "Holdfast-Epoch"
	ownerHeader = "Holdfast-Owner"
)

// Endpoint returns the HTTP API that replicas use for the sessions they own. Each request carries a
// bearer token, which who resolves to a Holder.
//
//	GET    /v1/sessions               list the replica's session names as a JSON array
//	GET    /v1/sessions/NAME          get the state
//	POST   /v1/sessions/NAME/claim    claim the session, unless a live replica owns it, and get its state
//	PUT    /v1/sessions/NAME          save the state
//	POST   /v1/sessions/NAME/release  release the session and keep its state
//	DELETE /v1/sessions/NAME          delete the session
//	GET    /v1/watch                  stream the replica's session events as JSON lines
//
// The Holdfast-Epoch header carries the session's epoch. It is set in get and claim responses, and
// required in save, release and delete requests. A replica that does not own the session gets 409;
// get and claim then also set Holdfast-Owner.
func Endpoint(who func(token string) (Holder, bool)) http.Handler {
	mux := http.NewServeMux()
	for pattern, serve := range map[string]func(Holder, http.ResponseWriter, *http.Request) error{
		"GET /v1/sessions":                 Holder.list,
		"GET /v1/sessions/{name}":          Holder.get,
		"POST /v1/sessions/{name}/claim":   Holder.claim,
		"PUT /v1/sessions/{name}":          Holder.save,
		"POST /v1/sessions/{name}/release": Holder.release,
		"DELETE /v1/sessions/{name}":       Holder.delete,
		"GET /v1/watch":                    Holder.watch,
	} {
		mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
			token, bearer := strings.CutPrefix(r.Header.Get("Authorization"), "Bearer ")
			h, ok := who(token)
			if !bearer || !ok {
				http.Error(w, "the caller is not a replica that may own sessions: send HOLDFAST_SESSIONS_TOKEN as the bearer token", http.StatusUnauthorized)
				return
			}
			if err := serve(h, w, r); err != nil {
				fail(w, err)
			}
		})
	}
	return mux
}

func fail(w http.ResponseWriter, err error) {
	status := http.StatusServiceUnavailable
	switch {
	case errors.Is(err, ErrStale):
		status = http.StatusConflict
	case errors.Is(err, ErrName), errors.Is(err, errEpoch):
		status = http.StatusBadRequest
	case errors.Is(err, ErrState), errors.As(err, new(*http.MaxBytesError)):
		status, err = http.StatusRequestEntityTooLarge, ErrState
	}
	http.Error(w, err.Error(), status)
}

var errEpoch = fmt.Errorf("%s must be the epoch from the claim or from the proxied request", epochHeader)

func epochOf(r *http.Request) (int64, error) {
	n, err := strconv.ParseInt(r.Header.Get(epochHeader), 10, 64)
	if err != nil {
		return 0, errEpoch
	}
	return n, nil
}

func (h Holder) list(w http.ResponseWriter, r *http.Request) error {
	names, err := h.Registry.List(r.Context(), h.Replica)
	if err != nil {
		return err
	}
	if names == nil {
		names = []string{}
	}
	w.Header().Set("Content-Type", "application/json")
	json.NewEncoder(w).Encode(names) //nolint:errcheck // the reader is gone
	return nil
}

func (h Holder) get(w http.ResponseWriter, r *http.Request) error {
	c, err := h.Registry.Lookup(r.Context(), r.PathValue("name"))
	if err != nil {
		return err
	}
	return h.respond(w, c)
}

func (h Holder) claim(w http.ResponseWriter, r *http.Request) error {
	c, err := h.Registry.claim(r.Context(), r.PathValue("name"), h.Replica, 0, 0)
	if err == nil && c.Owner != h.Replica && h.Gone != nil && h.Gone(c.Owner) {
		c, err = h.Registry.claim(r.Context(), c.Session, h.Replica, c.Epoch, 0)
	}
	if err != nil {
		return err
	}
	return h.respond(w, c)
}

// respond writes a session's state, or returns ErrStale if the holder does not own it.
func (h Holder) respond(w http.ResponseWriter, c Claim) error {
	w.Header().Set(epochHeader, strconv.FormatInt(c.Epoch, 10))
	if c.Owner != h.Replica {
		w.Header().Set(ownerHeader, c.Owner)
		return ErrStale
	}
	w.Header().Set("Content-Type", "application/octet-stream")
	w.Write(c.State) //nolint:errcheck // the reader is gone
	return nil
}

func (h Holder) save(w http.ResponseWriter, r *http.Request) error {
	epoch, err := epochOf(r)
	if err != nil {
		return err
	}
	state, err := io.ReadAll(http.MaxBytesReader(w, r.Body, MaxState))
	if err != nil {
		return fmt.Errorf("read state: %w", err)
	}
	return h.done(w, h.Registry.Save(r.Context(), r.PathValue("name"), h.Replica, epoch, state))
}

func (h Holder) release(w http.ResponseWriter, r *http.Request) error {
	epoch, err := epochOf(r)
	if err != nil {
		return err
	}
	return h.done(w, h.Registry.Release(r.Context(), r.PathValue("name"), h.Replica, epoch))
}

func (h Holder) delete(w http.ResponseWriter, r *http.Request) error {
	epoch, err := epochOf(r)
	if err != nil {
		return err
	}
	return h.done(w, h.Registry.End(r.Context(), r.PathValue("name"), h.Replica, epoch))
}

func (h Holder) done(w http.ResponseWriter, err error) error {
	if err == nil {
		w.WriteHeader(http.StatusNoContent)
	}
	return err
}

// event is one line of the watch stream.
type event struct {
	Event   string `json:"event"` // owned, lost, wanted or end
	Session string `json:"session,omitempty"`
	Epoch   int64  `json:"epoch,omitempty"`
}

// watch streams events until the store or the client disconnects. It reports the sessions that the
// replica owns, initially and later, those it lost, and those that are wanted elsewhere. A final
// event tells a stopping replica to save and release its sessions.
func (h Holder) watch(w http.ResponseWriter, r *http.Request) error {
	w.Header().Set("Content-Type", "application/x-ndjson") // before any goroutine writes
	var mu sync.Mutex
	begun := false // whether the response has started
	out, control := json.NewEncoder(w), http.NewResponseController(w)
	emit := func(all ...event) {
		mu.Lock()
		defer mu.Unlock()
		begun = true
		for _, e := range all {
			out.Encode(e) //nolint:errcheck // the watch ends with the reader
		}
		control.Flush() //nolint:errcheck // as above
	}
	ctx, cancel := context.WithCancel(r.Context())
	var ending sync.WaitGroup
	ending.Go(func() {
		select {
		case <-h.Ending:
			emit(event{Event: "end"})
		case <-ctx.Done():
		}
	})
	mine := map[string]bool{} // by session; used only by this goroutine
	err := h.Registry.Watch(ctx, func() {
		names, err := h.Registry.List(ctx, h.Replica)
		if err != nil {
			cancel()
			return
		}
		var owned []event
		for _, name := range names {
			mine[name] = true
			owned = append(owned, event{Event: "owned", Session: name})
		}
		emit(owned...)
	}, func(c Change) {
		switch {
		case c.ReleaseRequested && c.Owner == h.Replica:
			emit(event{"wanted", c.Session, c.Epoch})
		case c.ReleaseRequested:
		case c.Owner == h.Replica:
			mine[c.Session] = true
			emit(event{"owned", c.Session, c.Epoch})
		case mine[c.Session]:
			delete(mine, c.Session)
			emit(event{"lost", c.Session, c.Epoch})
		}
	})
	cancel()
	ending.Wait()
	if begun {
		return nil // the client sees the stream end
	}
	return err
}
