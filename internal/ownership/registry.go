// Package ownership records which replica owns each session of a service, and the state that the
// owner last saved. It uses any store that speaks the Redis protocol: the built-in session store,
// or the user's Redis or Valkey.
//
// Each change of owner gives the session a new epoch, greater than any the service has used. Saves
// with an old epoch are refused. The epoch is a fencing token (Kleppmann, "How to do distributed
// locking").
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

// InitialTTL is the maximum lifetime of a session that was claimed for one request and never saved
// or used again. Most such sessions come from clients that ignore cookies.
const InitialTTL = 10 * time.Minute

// Size limits.
const (
	MaxName  = 512     // bytes of a session's name
	MaxState = 8 << 20 // bytes of a session's state
)

var (
	// ErrStale means that the writer does not own the session in the given epoch.
	ErrStale = errors.New("the session now has another owner")
	// ErrName means that a session name is empty or too long.
	ErrName = fmt.Errorf("a session name must be 1 to %d bytes long", MaxName)
	// ErrState means that a session's state is too large.
	ErrState = fmt.Errorf("session state must be at most %d bytes", MaxState)
)

// Claim describes a session's ownership. If Owner is empty, the session is unowned and Epoch is
// that of the last owner.
type Claim struct {
	Session string
	Owner   string // ID of a replica
	Epoch   int64
	State   []byte // as last saved
	New     bool   // set by Claim if it created the session, which lives for InitialTTL until it is used again
	Moved   int64  // set by Claim and Owners: the epoch before a planned move, whose owner may finish its requests; or 0
}

// Registry holds the ownership records of a service's sessions. It is safe for concurrent use.
type Registry struct {
	client *redis.Client
	ttl    time.Duration
}

func init() { redis.SetLogger(nopLogger{}) } // failures are returned as errors

// nopLogger discards go-redis log output.
type nopLogger struct{}

func (nopLogger) Printf(context.Context, string, ...any) {}

// Open returns the Registry at a redis:// URL. A session expires after ttl without use.
func Open(url string, ttl time.Duration) (*Registry, error) {
	if rest, ok := strings.CutPrefix(url, "valkey"); ok { // go-redis knows only the redis schemes
		url = "redis" + rest
	}
	opt, err := redis.ParseURL(url)
	if err != nil {
		return nil, fmt.Errorf("open the session store: %w", err)
	}
	opt.DialTimeout, opt.ReadTimeout, opt.WriteTimeout = 2*time.Second, 3*time.Second, 3*time.Second
	opt.PoolSize, opt.MaxRetries = 32, 3 // the scripts are idempotent, so retries are safe
	return &Registry{redis.NewClient(opt), ttl}, nil
}

// Close closes the Registry's connections.
func (b *Registry) Close() error { return b.client.Close() }

const prefix = "holdfast:"

func sessionKey(name string) string { return prefix + "session:" + name }
func ownerKey(owner string) string  { return prefix + "owned-by:" + owner }

const (
	channel = prefix + "owners"
	allKey  = prefix + "sessions" // index of all sessions by expiry, like the per-owner indexes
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

// Lookup returns a session's owner and state, without claiming it.
func (b *Registry) Lookup(ctx context.Context, session string) (Claim, error) {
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

// Owners returns the owner of each session, without its state.
func (b *Registry) Owners(ctx context.Context, sessions []string) ([]Claim, error) {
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

// number parses a numeric field. It returns 0 if the field is missing.
func number(field any) int64 {
	text, _ := field.(string)
	n, _ := strconv.ParseInt(text, 10, 64)
	return n
}

// Claim makes owner the session's owner if it has none, or if its current epoch is over. Callers
// pass the epoch of an owner that is known to be gone. Claim returns the resulting ownership, which
// names owner if the claim was granted. Claiming a session that owner already has renews its TTL.
func (b *Registry) Claim(ctx context.Context, session, owner string, over int64) (Claim, error) {
	return b.claim(ctx, session, owner, over, 1)
}

// claim implements Claim. used is 0 if the claim is not caused by a client request.
func (b *Registry) claim(ctx context.Context, session, owner string, over int64, used int) (Claim, error) {
	c := Claim{Session: session}
	if err := check(session); err != nil {
		return c, err
	}
	reply, err := claimScript.Run(ctx, b.client, []string{sessionKey(session), prefix + "epoch", ownerKey(owner), allKey},
		owner, over, b.ttl.Milliseconds(), session, time.Now().UnixMilli(), prefix+"owned-by:", channel,
		min(b.ttl, InitialTTL).Milliseconds(), used, leastEpoch()).Slice()
	if err != nil {
		return c, fmt.Errorf("claim session: %w", err)
	}
	if len(reply) != 5 {
		return c, fmt.Errorf("claim session: unexpected reply with %d elements", len(reply))
	}
	c.Owner, _ = reply[0].(string)
	c.Epoch, _ = reply[1].(int64)
	state, _ := reply[2].(string)
	c.State = []byte(state)
	c.Moved, _ = reply[3].(int64)
	c.New = reply[4] == int64(1)
	return c, nil
}

// Save stores the session's state. It returns ErrStale if owner does not own the session in this
// epoch.
func (b *Registry) Save(ctx context.Context, session, owner string, epoch int64, state []byte) error {
	if len(state) > MaxState {
		return ErrState
	}
	return b.write(ctx, "save", saveScript, session, owner, epoch, state)
}

// Release gives up ownership. The next owner gets the saved state. It returns ErrStale like Save.
func (b *Registry) Release(ctx context.Context, session, owner string, epoch int64) error {
	return b.write(ctx, "release", releaseScript, session, owner, epoch, "keep")
}

// End deletes the session. It returns ErrStale like Save.
func (b *Registry) End(ctx context.Context, session, owner string, epoch int64) error {
	return b.write(ctx, "end", releaseScript, session, owner, epoch, "end")
}

func (b *Registry) write(ctx context.Context, what string, script *redis.Script, session, owner string, epoch int64, arg any) error {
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

// Count returns the number of an owner's unexpired sessions.
func (b *Registry) Count(ctx context.Context, owner string) (int64, error) {
	return b.count(ctx, ownerKey(owner))
}

// Total returns the number of all unexpired sessions.
func (b *Registry) Total(ctx context.Context) (int64, error) { return b.count(ctx, allKey) }

// maxExpired is how many more expired than live sessions an index may hold before it is pruned.
const maxExpired = 1000

// count returns the number of unexpired sessions in an index, and prunes it if it has many expired
// ones.
func (b *Registry) count(ctx context.Context, index string) (int64, error) {
	now := strconv.FormatInt(time.Now().UnixMilli(), 10)
	pipe := b.client.Pipeline()
	live, all := pipe.ZCount(ctx, index, now, "+inf"), pipe.ZCard(ctx, index)
	if _, err := pipe.Exec(ctx); err != nil {
		return 0, fmt.Errorf("count sessions: %w", err)
	}
	if all.Val() > 2*live.Val()+maxExpired {
		if err := b.client.ZRemRangeByScore(ctx, index, "-inf", "("+now).Err(); err != nil {
			return 0, fmt.Errorf("remove expired sessions: %w", err)
		}
	}
	return live.Val(), nil
}

// List returns the names of an owner's sessions, least recently used first.
func (b *Registry) List(ctx context.Context, owner string) ([]string, error) {
	names, err := b.client.ZRangeArgs(ctx, redis.ZRangeArgs{
		Key: ownerKey(owner), ByScore: true, Start: strconv.FormatInt(time.Now().UnixMilli(), 10), Stop: "+inf",
	}).Result()
	if err != nil {
		return nil, fmt.Errorf("list sessions: %w", err)
	}
	return names, nil
}

// Size returns the number of keys of any kind that the service has in the store.
func (b *Registry) Size(ctx context.Context) (int64, error) {
	n, err := b.client.DBSize(ctx).Result()
	if err != nil {
		return 0, fmt.Errorf("count sessions: %w", err)
	}
	return n, nil
}

// Change reports a session's new owner. An empty Owner means that it was released.
type Change struct {
	Session          string
	Owner            string
	Epoch            int64
	Planned          bool // the former owner is healthy and finishes its requests in flight
	ReleaseRequested bool // no change yet; Owner is asked to save and release the session
}

// pingEvery is how often an idle connection is pinged.
const pingEvery = 500 * time.Millisecond

// Watch calls changed for each Change until ctx is done or the connection fails, and returns the
// cause. It calls began once it is subscribed and can no longer miss a Change.
func (b *Registry) Watch(ctx context.Context, began func(), changed func(Change)) error {
	sub := b.client.Subscribe(ctx, channel)
	defer sub.Close()
	waiting := false
	for {
		msg, err := sub.ReceiveTimeout(ctx, pingEvery)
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

// parseChange parses "EPOCH OWNER SESSION". A leading + marks a planned move, and a leading ? a
// release request.
func parseChange(text string) (c Change, ok bool) {
	text, c.Planned = strings.CutPrefix(text, "+")
	text, c.ReleaseRequested = strings.CutPrefix(text, "?")
	epoch, rest, ok1 := strings.Cut(text, " ")
	owner, session, ok2 := strings.Cut(rest, " ")
	n, err := strconv.ParseInt(epoch, 10, 64)
	c.Session, c.Owner, c.Epoch = session, owner, n
	return c, ok1 && ok2 && err == nil
}
