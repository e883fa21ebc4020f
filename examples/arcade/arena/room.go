package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"math"
	"math/rand/v2"
	"sync"
	"time"
)

const (
	width, height = 800, 600
	reach         = 24 // to a coin
	stride        = 12 // of a player in a tick
	coins         = 6
	tick          = 50 * time.Millisecond
	patience      = 20               // ticks, for which a room is kept that nobody is in
	forgotten     = 10 * time.Minute // after this a player who left is taken out
)

type point struct{ X, Y float64 }

// player is one in the room, or who was there just now.
type player struct {
	Name  string
	At    point
	Score int
	Left  time.Time // zero: is there
	dir   point
}

// world is all there is to a room: what is saved.
type world struct {
	Players map[string]*player
	Coins   []point
}

// scene is what players see.
type scene struct {
	world
	Server, Epoch string
}

// room is a world while this server owns it.
type room struct {
	host, name, epoch string
	keeper            *keeper
	over              chan struct{} // closed when another owns it

	mu      sync.Mutex
	world   world
	watched map[*watcher]bool
	changed bool
	alone   int // ticks since anybody was here
}

// watcher is a player's connection.
type watcher struct {
	id     string
	scenes chan []byte
}

func newRoom(host, name string, s *state, k *keeper) (*room, error) {
	r := &room{host: host, name: name, epoch: s.epoch, keeper: k, over: make(chan struct{}), watched: map[*watcher]bool{}}
	r.world.Players = map[string]*player{}
	if len(s.data) > 0 {
		if err := json.Unmarshal(s.data, &r.world); err != nil {
			return nil, fmt.Errorf("read room %s: %w", name, err)
		}
	}
	for len(r.world.Coins) < coins {
		r.world.Coins = append(r.world.Coins, somewhere())
	}
	return r, nil
}

func somewhere() point { return point{rand.Float64() * width, rand.Float64() * height} }

func (r *room) ended() bool {
	select {
	case <-r.over:
		return true
	default:
		return false
	}
}

func (r *room) enter(id, name string) *watcher {
	r.mu.Lock()
	defer r.mu.Unlock()
	p := r.world.Players[id]
	if p == nil {
		p = &player{At: somewhere()}
		r.world.Players[id] = p
	}
	p.Name, p.Left, r.changed = name, time.Time{}, true
	w := &watcher{id, make(chan []byte, 1)}
	r.watched[w] = true
	return w
}

func (r *room) leave(w *watcher) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.watched, w)
	if p := r.world.Players[w.id]; p != nil {
		p.Left, p.dir, r.changed = time.Now(), point{}, true
	}
}

// move has a player run in a direction from now on; the zero one is to stand still.
func (r *room) move(id string, dir point) {
	r.mu.Lock()
	defer r.mu.Unlock()
	p := r.world.Players[id]
	if n := math.Hypot(dir.X, dir.Y); p != nil && n > 0 {
		p.dir = point{dir.X / n, dir.Y / n}
	} else if p != nil {
		p.dir = point{}
	}
}

// run plays until another owns the room, or nobody is in it: then it is given up.
func (r *room) run() {
	defer close(r.over)
	for range time.Tick(tick) {
		data, show, empty := r.step()
		ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
		var err error
		if data != nil {
			err = r.keeper.save(ctx, r.name, r.epoch, data)
		}
		if err == nil && empty {
			r.keeper.release(ctx, r.name, r.epoch) //nolint:errcheck // it is taken over when it is wanted
			cancel()
			return
		}
		cancel()
		switch {
		case errors.Is(err, errLost):
			return
		case err != nil:
			log.Printf("save room %s: %v", r.name, err)
			r.mu.Lock()
			r.changed = true
			r.mu.Unlock()
		case data != nil:
			r.tell(show) // what is saved, nothing else
		}
	}
}

// step plays one tick. It returns the world to save and the scene to show, nil when nothing changed.
func (r *room) step() (data, show []byte, empty bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for id, p := range r.world.Players {
		if !p.Left.IsZero() && time.Since(p.Left) > forgotten {
			delete(r.world.Players, id)
			r.changed = true
		}
		if p.dir == (point{}) {
			continue
		}
		r.changed = true
		p.At.X = min(max(p.At.X+p.dir.X*stride, 0), width)
		p.At.Y = min(max(p.At.Y+p.dir.Y*stride, 0), height)
		for i, c := range r.world.Coins {
			if math.Hypot(c.X-p.At.X, c.Y-p.At.Y) < reach {
				p.Score++
				r.world.Coins[i] = somewhere()
			}
		}
	}
	if r.alone++; len(r.watched) > 0 {
		r.alone = 0
	}
	empty = r.alone > patience
	if !r.changed {
		return nil, nil, empty
	}
	r.changed = false
	data, err := json.Marshal(r.world)
	if err != nil {
		log.Fatalf("encode world: %v", err)
	}
	show, err = json.Marshal(scene{r.world, r.host, r.epoch})
	if err != nil {
		log.Fatalf("encode scene: %v", err)
	}
	return data, show, empty
}

// tell shows a scene to all; who is slow misses those before.
func (r *room) tell(show []byte) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for w := range r.watched {
		select {
		case <-w.scenes:
		default:
		}
		w.scenes <- show
	}
}
