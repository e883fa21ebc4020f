package session

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	goredis "github.com/redis/go-redis/v9"
)

// goSession exercises typical go-redis usage: sessions, pipelines, transactions, EVALSHA, locks,
// scans and pub/sub.
func goSession(t *testing.T, addr, password string) (string, error) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	r := goredis.NewClient(&goredis.Options{Addr: addr, Password: password, DB: 7, ClientName: "shop"})
	defer r.Close()
	var out strings.Builder
	say := func(all ...any) { fmt.Fprintln(&out, all...) }
	replies := func(cmds []goredis.Cmder, err error) {
		for _, c := range cmds {
			say(c)
		}
		say(err)
	}
	say(r.FlushDB(ctx), r.Ping(ctx), r.ClientGetName(ctx))

	say(r.SetEx(ctx, "sess:1", "cart", 24*time.Hour), r.Get(ctx, "sess:1"), r.Get(ctx, "sess:2"), r.TTL(ctx, "sess:1").Val() > 23*time.Hour) //nolint:staticcheck // tests the SETEX command
	say(r.SetNX(ctx, "lock", "me", 30*time.Second), r.SetNX(ctx, "lock", "you", 30*time.Second))
	say(r.Expire(ctx, "sess:1", time.Minute), r.Persist(ctx, "sess:1"), r.TTL(ctx, "sess:1"), r.GetEx(ctx, "sess:1", time.Minute), r.Exists(ctx, "sess:1", "none"))
	replies(r.Pipelined(ctx, func(p goredis.Pipeliner) error {
		p.MSet(ctx, "a", 1, "b", 2)
		p.Incr(ctx, "b")
		p.LPop(ctx, "none")
		return nil
	}))
	replies(r.TxPipelined(ctx, func(p goredis.Pipeliner) error {
		p.Set(ctx, "n", 1, time.Hour)
		p.IncrBy(ctx, "n", 4)
		return nil
	}))
	for _, meddle := range []bool{false, true} {
		err := r.Watch(ctx, func(tx *goredis.Tx) error {
			n, err := tx.Get(ctx, "n").Int()
			if meddle {
				r.Incr(ctx, "n")
			}
			if err == nil {
				_, err = tx.TxPipelined(ctx, func(p goredis.Pipeliner) error { p.Set(ctx, "n", 2*n, 0); return nil })
			}
			return err
		}, "n")
		say(errors.Is(err, goredis.TxFailedErr), err, r.Get(ctx, "n"))
	}
	unlock := goredis.NewScript(`if redis.call("get", KEYS[1]) == ARGV[1] then return redis.call("del", KEYS[1]) end return 0`)
	say(unlock.Run(ctx, r, []string{"lock"}, "you").Result())
	say(unlock.Run(ctx, r, []string{"lock"}, "me").Result())

	say(r.HSet(ctx, "h", "x", 1, "y", 2), r.HGetAll(ctx, "h"), r.HIncrBy(ctx, "h", "x", 4), r.HMGet(ctx, "h", "x", "none"))
	say(r.ZAdd(ctx, "z", goredis.Z{Score: 1, Member: "one"}, goredis.Z{Score: 2.5, Member: "two"}), r.ZRangeWithScores(ctx, "z", 0, -1))
	say(r.XAdd(ctx, &goredis.XAddArgs{Stream: "s", ID: "1-1", Values: []string{"f", "v"}}), r.XRead(ctx, &goredis.XReadArgs{Streams: []string{"s", "0"}, Block: time.Minute}))
	var keys []string
	scan := r.Scan(ctx, 0, "*", 2).Iterator()
	for scan.Next(ctx) {
		keys = append(keys, scan.Val())
	}
	slices.Sort(keys)
	say(slices.Compact(keys), scan.Err())

	sub := r.PSubscribe(ctx, "n*")
	defer sub.Close()
	say(sub.Receive(ctx))
	say(r.Publish(ctx, "news", "hello"))
	say(sub.ReceiveMessage(ctx))
	say(r.Do(ctx, "NOSUCH", "x").Err() != nil)
	return out.String(), nil
}
