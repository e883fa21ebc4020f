package ownership

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/redis/go-redis/v9"
)

// ErrNone means that a session does not exist.
var ErrNone = errors.New("no such session")

const (
	moveTries = 5                     // attempts, if the owner keeps changing
	movePoll  = 25 * time.Millisecond // between checks for the release
)

// Move makes the replica to the session's owner. It first asks the current owner to save and
// release the session, and waits up to grace. It then takes the session over with the last saved
// state. The former owner's requests in flight can finish, but can no longer save. Move returns
// ErrNone if the session does not exist.
func (b *Registry) Move(ctx context.Context, session, to string, grace time.Duration) (Claim, error) {
	for range moveTries {
		c, err := b.Lookup(ctx, session)
		switch {
		case err != nil:
			return c, err
		case c.Epoch == 0:
			return c, ErrNone
		case c.Owner == to:
			return c, nil
		}
		if c.Owner != "" && grace > 0 {
			if c, err = b.requestRelease(ctx, c, grace); err != nil {
				return c, err
			}
		}
		epoch, err := moveScript.Run(ctx, b.client, []string{sessionKey(session), prefix + "epoch", ownerKey(to), allKey},
			to, c.Epoch, session, prefix+"owned-by:", channel, leastEpoch()).Int64()
		if err != nil {
			return c, fmt.Errorf("move session: %w", err)
		}
		if epoch != 0 {
			return Claim{Session: session, Owner: to, Epoch: epoch, State: c.State}, nil
		}
	}
	return Claim{Session: session}, fmt.Errorf("move session: its owner changed %d times during the move", moveTries)
}

// requestRelease asks c's owner to release the session, and returns the claim after the release or
// after grace.
func (b *Registry) requestRelease(ctx context.Context, c Claim, grace time.Duration) (Claim, error) {
	if err := b.client.Publish(ctx, channel, fmt.Sprintf("?%d %s %s", c.Epoch, c.Owner, c.Session)).Err(); err != nil {
		return c, fmt.Errorf("ask the session's owner to release it: %w", err)
	}
	tick := time.NewTicker(movePoll)
	defer tick.Stop()
	for over := time.After(grace); ; {
		select {
		case <-ctx.Done():
			return c, context.Cause(ctx)
		case <-over:
			return c, nil
		case <-tick.C:
		}
		now, err := b.Lookup(ctx, c.Session)
		if err != nil || now.Epoch == 0 || now.Owner != c.Owner || now.Epoch != c.Epoch {
			return now, err
		}
		c.State = now.State
	}
}

// Session is a session's metadata.
type Session struct {
	Name    string
	Owner   string // replica ID; "" if unowned
	Epoch   int64
	Bytes   int64     // size of its state
	Expires time.Time // expiry, unless it is used before then
}

// Sessions returns one page of an owner's sessions, or of all sessions if owner is "". They are
// ordered by expiry, starting at from. A page has limit sessions plus all that expire in the same
// millisecond as the last, so the next page starts after that millisecond.
func (b *Registry) Sessions(ctx context.Context, owner string, from time.Time, limit int64) ([]Session, error) {
	index := allKey
	if owner != "" {
		index = ownerKey(owner)
	}
	if now := time.Now(); from.Before(now) {
		from = now
	}
	names, err := b.client.ZRangeArgsWithScores(ctx, redis.ZRangeArgs{
		Key: index, ByScore: true, Start: from.UnixMilli(), Stop: "+inf", Count: limit,
	}).Result()
	if err != nil {
		return nil, fmt.Errorf("list sessions: %w", err)
	}
	if n := len(names); n > 0 && int64(n) == limit {
		last := names[n-1].Score
		names = slices.DeleteFunc(names, func(z redis.Z) bool { return z.Score == last })
		same, err := b.client.ZRangeArgsWithScores(ctx, redis.ZRangeArgs{Key: index, ByScore: true, Start: int64(last), Stop: int64(last)}).Result()
		if err != nil {
			return nil, fmt.Errorf("list sessions: %w", err)
		}
		names = append(names, same...)
	}
	pipe := b.client.Pipeline()
	known, sizes := make([]*redis.SliceCmd, len(names)), make([]*redis.IntCmd, len(names))
	for i, z := range names {
		key := sessionKey(z.Member.(string)) //nolint:forcetypeassert // guaranteed by go-redis
		known[i], sizes[i] = pipe.HMGet(ctx, key, "owner", "epoch"), pipe.HStrLen(ctx, key, "state")
	}
	if _, err := pipe.Exec(ctx); err != nil && len(names) > 0 {
		return nil, fmt.Errorf("list sessions: %w", err)
	}
	var out []Session
	for i, z := range names {
		s := Session{Name: z.Member.(string), Bytes: sizes[i].Val(), Expires: time.UnixMilli(int64(z.Score))} //nolint:forcetypeassert // as above
		var kept struct {
			Owner string `redis:"owner"`
			Epoch int64  `redis:"epoch"`
		}
		if err := known[i].Scan(&kept); err != nil {
			return nil, fmt.Errorf("list sessions: %w", err)
		}
		if s.Owner, s.Epoch = kept.Owner, kept.Epoch; s.Epoch != 0 {
			out = append(out, s)
		}
	}
	return out, nil
}

// Session returns one session and its state, or ErrNone.
func (b *Registry) Session(ctx context.Context, name string) (Session, []byte, error) {
	c, err := b.Lookup(ctx, name)
	if err != nil {
		return Session{}, nil, err
	}
	if c.Epoch == 0 {
		return Session{}, nil, ErrNone
	}
	dies, err := b.client.ZScore(ctx, allKey, name).Result()
	if err != nil && !errors.Is(err, redis.Nil) {
		return Session{}, nil, fmt.Errorf("look up session: %w", err)
	}
	return Session{Name: name, Owner: c.Owner, Epoch: c.Epoch, Bytes: int64(len(c.State)), Expires: time.UnixMilli(int64(dies))}, c.State, nil
}
