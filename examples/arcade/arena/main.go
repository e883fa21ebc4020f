// Command arena is a small game that several play at once, in a browser: move, see the others, collect coins. Each room is
// a session that one replica owns; what players see of it was saved before, so the game goes on, with scores and places,
// when that replica dies, or ends. Holdfast's gateway leads all players of a room to its owner, and keeps their WebSockets
// while the room changes its owner.
package main

import (
	"context"
	_ "embed"
	"encoding/json"
	"errors"
	"log"
	"net/http"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"

	"github.com/coder/websocket"
)

//go:embed page.html
var page []byte

// arena has the rooms that this server owns.
type arena struct {
	keeper *keeper
	host   string

	mu    sync.Mutex
	rooms map[string]*room
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, syscall.SIGINT)
	defer stop()
	host, _ := os.Hostname()
	a := &arena{keeper: newKeeper(), host: host, rooms: map[string]*room{}}
	mux := http.NewServeMux()
	mux.HandleFunc("GET /healthz", func(http.ResponseWriter, *http.Request) {})
	mux.HandleFunc("GET /arena/", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "text/html; charset=utf-8")
		w.Write(page) //nolint:errcheck // the reader is gone
	})
	mux.HandleFunc("GET /arena/ws", a.join)
	server := &http.Server{Addr: ":8080", Handler: mux}
	context.AfterFunc(ctx, func() { server.Close() })
	if err := server.ListenAndServe(); !errors.Is(err, http.ErrServerClosed) {
		log.Fatal(err)
	}
}

// join lets a player in, until the player or the room leaves.
func (a *arena) join(w http.ResponseWriter, r *http.Request) {
	id, name := r.FormValue("player"), r.FormValue("name")
	if id == "" || len(id) > 64 || len(name) > 32 {
		http.Error(w, "want ?player=ID&name=NAME", http.StatusBadRequest)
		return
	}
	room, err := a.room(r.Context(), r.Header.Get("Holdfast-Session"), r.Header.Get("Holdfast-Epoch"))
	if err != nil {
		http.Error(w, err.Error(), http.StatusMisdirectedRequest) // the gateway asks the owner
		return
	}
	conn, err := websocket.Accept(w, r, nil)
	if err != nil {
		return
	}
	defer conn.CloseNow() //nolint:errcheck // the connection may be closed already
	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()
	p := room.enter(id, name)
	defer room.leave(p)
	go func() {
		defer cancel()
		for {
			var move struct{ Move point }
			_, text, err := conn.Read(ctx)
			if err != nil || json.Unmarshal(text, &move) != nil {
				return
			}
			room.move(id, move.Move)
		}
	}()
	for {
		select {
		case <-ctx.Done():
			return
		case <-room.over:
			conn.Close(websocket.StatusServiceRestart, "the room has another owner")
			return
		case scene := <-p.scenes:
			writing, done := context.WithTimeout(ctx, 5*time.Second)
			err := conn.Write(writing, websocket.MessageText, scene)
			done()
			if err != nil {
				return
			}
		}
	}
}

// room returns a room that the gateway says this server owns since epoch.
func (a *arena) room(ctx context.Context, name, epoch string) (*room, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if r := a.rooms[name]; r != nil && r.epoch == epoch && !r.ended() {
		return r, nil
	}
	state, err := a.keeper.claim(ctx, name)
	if err != nil {
		return nil, err
	}
	r, err := newRoom(a.host, name, state, a.keeper)
	if err != nil {
		return nil, err
	}
	a.rooms[name] = r
	go r.run()
	return r, nil
}
