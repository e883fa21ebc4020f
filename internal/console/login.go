package console

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/holdfast/holdfast/pkg/api"
)

// CodeLifetime is how long an unused login code is valid.
const CodeLifetime = 5 * time.Minute

var notLoggedIn = &api.ErrorResponse{Status: http.StatusUnauthorized, Detail: "you are not logged in"}

// logins holds login codes and sessions. The keys are hashes, so that the time of a lookup reveals nothing.
//
// A session's token travels in a header. A cookie would also be sent to every other port of the host, where apps listen.
type logins struct {
	codes    sync.Map // to the time.Time of expiry
	sessions sync.Map // to a session
}

// session is one logged-in browser. Its context ends at logout.
type session struct {
	context.Context
	end context.CancelFunc
}

func hash(secret string) [sha256.Size]byte { return sha256.Sum256([]byte(secret)) }

func bearer(r *http.Request) string {
	return strings.TrimPrefix(r.Header.Get("Authorization"), "Bearer ")
}

// LoginLink returns a URL that logs one browser in and opens page, such as "/nodes/n1". base is the console's scheme and host. The
// code is in the fragment, so no log or link preview receives it.
func (c *Console) LoginLink(base, page string) string {
	code := rand.Text()
	c.logins.codes.Store(hash(code), time.Now().Add(CodeLifetime))
	return base + "/#login=" + code + page
}

// login exchanges a code for a session's token.
func (c *Console) login(w http.ResponseWriter, r *http.Request) {
	if expiry, ok := c.logins.codes.LoadAndDelete(hash(bearer(r))); !ok || time.Now().After(expiry.(time.Time)) {
		refuse(w, &api.ErrorResponse{Status: http.StatusUnauthorized, Detail: "this login link was already used, or has expired"})
		return
	}
	token := rand.Text()
	ctx, end := context.WithCancel(context.Background())
	c.logins.sessions.Store(hash(token), session{ctx, end})
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(map[string]string{"token": token, "name": c.cfg.Name, "command": c.cfg.Command})
}

func (c *Console) logout(w http.ResponseWriter, r *http.Request) {
	if s, ok := c.logins.sessions.LoadAndDelete(hash(bearer(r))); ok {
		s.(session).end()
	}
	w.WriteHeader(http.StatusNoContent)
}

// during calls f with a context that also ends at logout. It returns false instead if token belongs to no session.
func (l *logins) during(ctx context.Context, token string, f func(context.Context)) bool {
	s, ok := l.sessions.Load(hash(token))
	if !ok {
		return false
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(s.(session), cancel)()
	f(ctx)
	return true
}

func (c *Console) authenticated(next http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if !c.logins.during(r.Context(), bearer(r), func(ctx context.Context) { next(w, r.WithContext(ctx)) }) {
			refuse(w, notLoggedIn)
		}
	}
}
