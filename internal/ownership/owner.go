// Package ownership keeps who owns which session of a service, and what its owner last saved of it, in a store that speaks the
// Redis protocol: the session store, or a Redis or Valkey of the user's.
//
// Each change of the owner gives the session a new epoch, a number greater than all that the service's sessions had. What
// a former owner saves with its old one is refused (a fencing token: Kleppmann, "How to do distributed locking").
//
// May import only go-redis and the standard library.
package ownership

import (
	"context"
	_ "embed"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"
)

// Trial is how long a session lives, at the most, that was claimed for one request and neither saved nor used again: most are of clients
// that keep no cookies.
const Trial = 10 * time.Minute

// Limits of what is kept.
const (
	MaxName  = 512     // bytes of a session's name
	MaxState = 8 << 20 // bytes of what is saved of one
)

var (
	// ErrStale is a write of one that does not own the session, or not in this epoch.
	ErrStale = errors.New("the session has another owner by now")
	// ErrName is a session's name that is empty or too long.
	ErrName = fmt.Errorf("a session's name has 1 to %d bytes", MaxName)
	// ErrState is a state that is too long.
	ErrState = fmt.Errorf("a session's state has at most %d bytes", MaxState)
)

// Claim is who owns a session since when. The zero Owner is nobody: Epoch is then that of the last one.
type Claim struct {
	Session string
	Owner   string // ID of a replica
	Epoch   int64
	State   []byte // as last saved
	New     bool   // what Claim says: the session was not there. It lives for Trial until it is used again
	Moved   int64  // what Claim and Owners say: the epoch from which it was moved by plan, whose owner finishes what it has in flight; 0: it was not
}

// Book is what is known of a service's sessions. Safe for concurrent use.
type Book struct {
	client *redis.Client
	ttl    time.Duration
}

func init() { redis.SetLogger(silent{}) } // what fails is an error that is returned

// silent is a logger that says nothing.
type silent struct{}

func (silent) Printf(context.Context, string, ...any) {}

// Open returns the Book at a redis:// URL. A session is forgotten when nothing was done with it for ttl.
func Open(url string, ttl time.Duration) (*Book, error) {
	if rest, ok := strings.CutPrefix(url, "valkey"); ok { // the library knows only the scheme that came first
		url = "redis" + rest
	}
	opt, err := redis.ParseURL(url)
	if err != nil {
		return nil, fmt.Errorf("open the sessions' store: %w", err)
	}
	opt.DialTimeout, opt.ReadTimeout, opt.WriteTimeout = 2*time.Second, 3*time.Second, 3*time.Second
	opt.PoolSize, opt.MaxRetries = 32, 3 // what is tried again is done once: see the scripts
	return &Book{redis.NewClient(opt), ttl}, nil
}

// Close ends the Book's connections.
func (b *Book) Close() error { return b.client.Close() }

const prefix = "holdfast:"

func sessionKey(name string) string { return prefix + "session:" + name }
func ownerKey(owner string) string  { return prefix + "owned-by:" + owner }

const (
	channel = prefix + "owners"
	allKey  = prefix + "sessions" // each with when it dies, as the index of each owner
)

var (
	//go:embed epoch.lua
	epochText string
	//go:embed claim.lua
	claimText string
	//go:embed save.lua
	saveText string
	//go:embed release.lua
	releaseText string
	//go:embed move.lua
	moveText string
	//go:embed put.lua
	putText string

	claimScript, saveScript, releaseScript = redis.NewScript(epochText + claimText), redis.NewScript(saveText), redis.NewScript(releaseText)
	moveScript, putScript                  = redis.NewScript(epochText + moveText), redis.NewScript(epochText + putText)
)

// leastEpoch returns the lower bound of a new epoch: the time in microseconds. So epochs keep growing when the store loses
// its counter or is restored from a backup. They stay below 2^53, which Lua and JavaScript represent exactly.
func leastEpoch() int64 { return time.Now().UnixMicro() }

func check(session string) error {
	if session == "" || len(session) > MaxName {
		return ErrName
	}
	return nil
}

// Look returns who owns a session, without claiming it.
func (b *Book) Look(ctx context.Context, session string) (Claim, error) {
	c := Claim{Session: session}
	if err := check(session); err != nil {
		return c, err
	}
	fields, err := b.client.HMGet(ctx, sessionKey(session), "owner", "epoch", "state").Result()
	if err != nil {
		return c, fmt.Errorf("look up session: %w", err)
	}
	text := func(i int) string { s, _ := fields[i].(string); return s }
	c.Owner, c.State = text(0), []byte(text(2))
	c.Epoch = number(fields[1])
	return c, nil
}

// Owners returns who owns each of the sessions, without what was saved of it.
func (b *Book) Owners(ctx context.Context, sessions []string) ([]Claim, error) {
	pipe := b.client.Pipeline()
	fields := make([]*redis.SliceCmd, len(sessions))
	for i, name := range sessions {
		fields[i] = pipe.HMGet(ctx, sessionKey(name), "owner", "epoch", "moved")
	}
	if _, err := pipe.Exec(ctx); err != nil {
		return nil, fmt.Errorf("look up the owners of sessions: %w", err)
	}
	claims := make([]Claim, len(sessions))
	for i, name := range sessions {
		c := &claims[i]
		c.Session = name
		c.Owner, _ = fields[i].Val()[0].(string)
		c.Epoch, c.Moved = number(fields[i].Val()[1]), number(fields[i].Val()[2])
	}
	return claims, nil
}

// number is a field's number; 0 when the session has no such field.
func number(field any) int64 {
	text, _ := field.(string)
	n, _ := strconv.ParseInt(text, 10, 64)
	return n
}

// Claim makes owner the session's owner if nobody is, or if the present owner has it since the epoch over: that one is
// then known to be gone. It returns who owns the session now; that is owner when the claim was granted. A session that it
// owns already is used anew: it lives for another ttl.
func (b *Book) Claim(ctx context.Context, session, owner string, over int64) (Claim, error) {
	return b.claim(ctx, session, owner, over, 1)
}

// claim is Claim; used is 0 when no request of the session's is the reason for it.
func (b *Book) claim(ctx context.Context, session, owner string, over int64, used int) (Claim, error) {
	c := Claim{Session: session}
	if err := check(session); err != nil {
		return c, err
	}
	reply, err := claimScript.Run(ctx, b.client, []string{sessionKey(session), prefix + "epoch", ownerKey(owner), allKey},
		owner, over, b.ttl.Milliseconds(), session, time.Now().UnixMilli(), prefix+"owned-by:", channel,
		min(b.ttl, Trial).Milliseconds(), used, leastEpoch()).Slice()
	if err != nil {
		return c, fmt.Errorf("claim session: %w", err)
	}
	if len(reply) != 5 {
		return c, fmt.Errorf("claim session: an answer of %d parts", len(reply))
	}
	c.Owner, _ = reply[0].(string)
	c.Epoch, _ = reply[1].(int64)
	state, _ := reply[2].(string)
	c.State = []byte(state)
	c.Moved, _ = reply[3].(int64)
	c.New = reply[4] == int64(1)
	return c, nil
}

// Save keeps state as the session's. ErrStale when owner does not own it in this epoch.
func (b *Book) Save(ctx context.Context, session, owner string, epoch int64, state []byte) error {
	if len(state) > MaxState {
		return ErrState
	}
	return b.write(ctx, "save", saveScript, session, owner, epoch, state)
}

// Release gives the session up: the next to claim it has what was saved. ErrStale as Save has it.
func (b *Book) Release(ctx context.Context, session, owner string, epoch int64) error {
	return b.write(ctx, "release", releaseScript, session, owner, epoch, "keep")
}

// End forgets the session. ErrStale as Save has it.
func (b *Book) End(ctx context.Context, session, owner string, epoch int64) error {
	return b.write(ctx, "end", releaseScript, session, owner, epoch, "end")
}

func (b *Book) write(ctx context.Context, what string, script *redis.Script, session, owner string, epoch int64, arg any) error {
	if err := check(session); err != nil {
		return err
	}
	done, err := script.Run(ctx, b.client, []string{sessionKey(session), ownerKey(owner), allKey},
		owner, epoch, b.ttl.Milliseconds(), session, time.Now().Add(b.ttl).UnixMilli(), channel, arg).Int()
	switch {
	case err != nil:
		return fmt.Errorf("%s session: %w", what, err)
	case done == 0:
		return ErrStale
	}
	return nil
}

// Count returns how many sessions an owner has that are alive.
func (b *Book) Count(ctx context.Context, owner string) (int64, error) {
	return b.count(ctx, ownerKey(owner))
}

// Total returns how many sessions are alive, whoever owns them.
func (b *Book) Total(ctx context.Context) (int64, error) { return b.count(ctx, allKey) }

// deadWeight is how many dead sessions an index may have beside as many as live ones.
const deadWeight = 1000

// count counts those of an index that are alive, and rids it of the others when they are many.
func (b *Book) count(ctx context.Context, index string) (int64, error) {
	now := strconv.FormatInt(time.Now().UnixMilli(), 10)
	pipe := b.client.Pipeline()
	live, all := pipe.ZCount(ctx, index, now, "+inf"), pipe.ZCard(ctx, index)
	if _, err := pipe.Exec(ctx); err != nil {
		return 0, fmt.Errorf("count sessions: %w", err)
	}
	if all.Val() > 2*live.Val()+deadWeight {
		if err := b.client.ZRemRangeByScore(ctx, index, "-inf", "("+now).Err(); err != nil {
			return 0, fmt.Errorf("forget sessions that are over: %w", err)
		}
	}
	return live.Val(), nil
}

// List returns the names of the sessions that an owner has, sorted by how long they have not been used, longest first.
func (b *Book) List(ctx context.Context, owner string) ([]string, error) {
	names, err := b.client.ZRangeArgs(ctx, redis.ZRangeArgs{
		Key: ownerKey(owner), ByScore: true, Start: strconv.FormatInt(time.Now().UnixMilli(), 10), Stop: "+inf",
	}).Result()
	if err != nil {
		return nil, fmt.Errorf("list sessions: %w", err)
	}
	return names, nil
}

// Size returns how many keys the service has in the store, of whatever kind.
func (b *Book) Size(ctx context.Context) (int64, error) {
	n, err := b.client.DBSize(ctx).Result()
	if err != nil {
		return 0, fmt.Errorf("count sessions: %w", err)
	}
	return n, nil
}

// Change is a session's new owner; the zero Owner: it was released.
type Change struct {
	Session string
	Owner   string
	Epoch   int64
	Planned bool // the former owner is well, and finishes what it has in flight
	Wished  bool // nothing has changed: Owner is asked to save and release it
}

// pulse is how often a connection that says nothing is asked whether it lives.
const pulse = 500 * time.Millisecond

// Watch calls changed for each Change until ctx ends or the connection to the store does, and returns why. It calls began
// as soon as no Change is missed any more.
func (b *Book) Watch(ctx context.Context, began func(), changed func(Change)) error {
	sub := b.client.Subscribe(ctx, channel)
	defer sub.Close()
	waiting := false
	for {
		msg, err := sub.ReceiveTimeout(ctx, pulse)
		var late interface{ Timeout() bool }
		switch {
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case errors.As(err, &late) && late.Timeout() && !waiting:
			if err := sub.Ping(ctx); err != nil {
				return fmt.Errorf("watch sessions: %w", err)
			}
			waiting = true
			continue
		case err != nil:
			return fmt.Errorf("watch sessions: %w", err)
		}
		waiting = false
		switch msg := msg.(type) {
		case *redis.Subscription:
			began()
		case *redis.Message:
			if c, ok := parseChange(msg.Payload); ok {
				changed(c)
			}
		}
	}
}

// parseChange parses "EPOCH OWNER SESSION", with a + before it if it is planned and a ? if it is wished.
func parseChange(text string) (c Change, ok bool) {
	text, c.Planned = strings.CutPrefix(text, "+")
	text, c.Wished = strings.CutPrefix(text, "?")
	epoch, rest, ok1 := strings.Cut(text, " ")
	owner, session, ok2 := strings.Cut(rest, " ")
	n, err := strconv.ParseInt(epoch, 10, 64)
	c.Session, c.Owner, c.Epoch = session, owner, n
	return c, ok1 && ok2 && err == nil
}
