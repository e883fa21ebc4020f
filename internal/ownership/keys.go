package ownership

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"
)

// Key is a key that the service itself wrote, usually a shared session.
type Key struct {
	Name    string
	DB      int
	Type    string    // as reported by TYPE
	Expires time.Time // expiry; zero for none
	// Items is the value in dump format. Keys leaves it empty.
	Items [][]byte
}

// Keys returns up to limit of the service's own keys, in no particular order.
func (b *Registry) Keys(ctx context.Context, limit int) ([]Key, error) {
	var out []Key
	err := b.eachDatabase(ctx, func(client *redis.Client, db int) error {
		for cursor := uint64(0); len(out) < limit; {
			names, next, err := client.Scan(ctx, cursor, "", dumpBatch).Result()
			if err != nil {
				return err
			}
			kinds, ttls, pipe := make([]*redis.StatusCmd, len(names)), make([]*redis.DurationCmd, len(names)), client.Pipeline()
			for i, name := range names {
				kinds[i], ttls[i] = pipe.Type(ctx, name), pipe.PTTL(ctx, name)
			}
			now := time.Now()
			if _, err := pipe.Exec(ctx); err != nil && len(names) > 0 {
				return err
			}
			for i, name := range names {
				if strings.HasPrefix(name, prefix) || kinds[i].Val() == "none" || len(out) >= limit {
					continue
				}
				k := Key{Name: name, DB: db, Type: kinds[i].Val()}
				if left := ttls[i].Val(); left > 0 {
					k.Expires = now.Add(left)
				}
				out = append(out, k)
			}
			if cursor = next; cursor == 0 {
				break
			}
		}
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("list sessions: %w", err)
	}
	return out, nil
}

// Key returns the named key from each database that has it, with its value. It returns ErrNone if
// there is none.
func (b *Registry) Key(ctx context.Context, name string) ([]Key, error) {
	var out []Key
	err := b.eachDatabase(ctx, func(client *redis.Client, db int) error {
		line, err := exportKey(ctx, client, db, name)
		if line == nil || line.Session != nil || err != nil {
			return err
		}
		k := Key{Name: name, DB: db, Type: line.Type, Items: line.Items}
		if line.Dies > 0 {
			k.Expires = time.UnixMilli(line.Dies)
		}
		out = append(out, k)
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("look up session: %w", err)
	}
	if len(out) == 0 {
		return nil, ErrNone
	}
	return out, nil
}

// eachDatabase calls f for each database of the store, and stops at the first error.
func (b *Registry) eachDatabase(ctx context.Context, f func(client *redis.Client, db int) error) error {
	for db := range databases {
		client, err := b.clientFor(ctx, db)
		if client == nil || err != nil {
			return err
		}
		err = f(client, db)
		if client != b.client {
			client.Close()
		}
		if err != nil {
			return err
		}
	}
	return nil
}
