package ownership_test

import (
	"bytes"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	goredis "github.com/redis/go-redis/v9"

	"github.com/holdfast/holdfast/internal/ownership"
)

// Export and import copy all of a service's data with its remaining TTLs.
func TestDump(t *testing.T) {
	for _, way := range []string{"to redis", "to the session store"} {
		t.Run(way, func(t *testing.T) {
			from, to := serve(t), redis(t)
			if way == "to the session store" {
				from, to = to, from
			}
			src, dst := book{t, open(t, from)}, book{t, open(t, to)}
			c := src.claims("the cart", "a", 0, "a")
			src.want("save", src.Save(t.Context(), "the cart", "a", c.Epoch, []byte("tea\x00\xff")), nil)
			src.claims("empty", "a", 0, "a")
			fill(t, from, 0)
			fill(t, from, 3)

			if keys, err := src.Keys(t.Context(), 100); err != nil || len(keys) != 2*7 {
				t.Errorf("%d keys, %v", len(keys), err)
			}
			if keys, err := src.Keys(t.Context(), 5); err != nil || len(keys) != 5 {
				t.Errorf("%d of the keys, %v", len(keys), err)
			}
			same, err := src.Key(t.Context(), "s\xff")
			if err != nil || len(same) != 2 || string(same[1].Items[0]) != "v\x00\xff" || same[1].DB != 3 || time.Until(same[0].Expires) < time.Minute {
				t.Errorf("the key is %+v, %v", same, err)
			}
			_, err = src.Key(t.Context(), "none")
			src.want("no key", err, ownership.ErrNone)
			var dump bytes.Buffer
			n, err := src.Export(t.Context(), &dump)
			if err != nil || n != 2+2*7 {
				t.Fatalf("exported %d, %v", n, err)
			}
			if count, err := ownership.CheckDump(bytes.NewReader(dump.Bytes())); err != nil || count != n {
				t.Errorf("the dump has %d, %v", count, err)
			}
			done, err := dst.Import(t.Context(), bytes.NewReader(dump.Bytes()), false)
			if want := (ownership.Imported{Read: n}); err != nil || done != want {
				t.Fatalf("imported %+v, %v", done, err)
			}
			for _, db := range []int{0, 3} {
				if a, b := shape(t, from, db), shape(t, to, db); a != b {
					t.Errorf("database %d was\n%s\nand is\n%s", db, a, b)
				}
			}
			there := dst.claims("the cart", "b", 0, "b")
			if string(there.State) != "tea\x00\xff" {
				t.Errorf("the session is %+v", there)
			}
			dst.want("save", dst.Save(t.Context(), "the cart", "b", there.Epoch, []byte("more")), nil)

			done, err = dst.Import(t.Context(), bytes.NewReader(dump.Bytes()), false)
			if want := (ownership.Imported{Read: n, Existing: n}); err != nil || done != want {
				t.Errorf("imported again %+v, %v", done, err)
			}
			if c := dst.claims("the cart", "b", 0, "b"); string(c.State) != "more" {
				t.Errorf("the session is %+v after an import that leaves it alone", c)
			}
			if done, err = dst.Import(t.Context(), bytes.NewReader(dump.Bytes()), true); err != nil || done.Existing != 0 {
				t.Errorf("imported over %+v, %v", done, err)
			}
			dst.want("save from before the import", dst.Save(t.Context(), "the cart", "b", there.Epoch, nil), ownership.ErrStale)
			if c := dst.claims("the cart", "c", 0, "c"); string(c.State) != "tea\x00\xff" || c.Epoch <= there.Epoch {
				t.Errorf("the session is %+v after an import that replaces it", c)
			}
		})
	}
}

func client(t *testing.T, url string, db int) *goredis.Client {
	t.Helper()
	opt, err := goredis.ParseURL(url)
	if err != nil {
		t.Fatal(err)
	}
	opt.DB = db
	c := goredis.NewClient(opt)
	t.Cleanup(func() { c.Close() })
	return c
}

// fill writes a key of each type.
func fill(t *testing.T, url string, db int) {
	t.Helper()
	c, ctx := client(t, url, db), t.Context()
	for _, err := range []error{
		c.Set(ctx, "s\xff", "v\x00\xff", time.Hour).Err(),
		c.Set(ctx, "empty", "", 0).Err(),
		c.HSet(ctx, "h", "f", "1", "g", "\xff").Err(),
		c.RPush(ctx, "l", "b", "a", "b").Err(),
		c.SAdd(ctx, "set", "x", "y").Err(),
		c.ZAdd(ctx, "z", goredis.Z{Score: 1.5, Member: "m"}, goredis.Z{Score: -2, Member: "n"}).Err(),
		c.XAdd(ctx, &goredis.XAddArgs{Stream: "x", ID: "5-1", Values: []any{"f", "v", "e", "", "f", "w"}}).Err(),
	} {
		if err != nil {
			t.Fatal(err)
		}
	}
}

// shape describes the current values of the keys that fill wrote.
func shape(t *testing.T, url string, db int) string {
	t.Helper()
	c, ctx := client(t, url, db), t.Context()
	ttl := c.TTL(ctx, "s\xff").Val()
	if ttl < 50*time.Minute || ttl > time.Hour {
		t.Errorf("the string has %s left", ttl)
	}
	return fmt.Sprintf("%q %q %q %q %v %v %v %v", c.Get(ctx, "s\xff").Val(), c.Get(ctx, "empty").Val(), c.HGetAll(ctx, "h").Val(),
		c.LRange(ctx, "l", 0, -1).Val(), c.SMIsMember(ctx, "set", "x", "y", "z").Val(), c.ZRangeWithScores(ctx, "z", 0, -1).Val(),
		c.Do(ctx, "XRANGE", "x", "-", "+").Val(), c.TTL(ctx, "h").Val())
}

func TestInvalidDump(t *testing.T) {
	b := open(t, serve(t))
	const head = `{"kind":"holdfast sessions","version":1}` + "\n"
	for name, c := range map[string]struct{ text, want string }{
		"nothing":         {"", "it is truncated after 0 lines"},
		"no dump":         {`{"a":1}`, "line 1 is not a dump header"},
		"not JSON":        {"PK\x03\x04", "line 1: invalid character"},
		"cut off":         {head + `{"session":"a","state":"YQ=="}`, "it is truncated after 2 lines"},
		"cut in a line":   {head + `{"sess`, "it is truncated after 1 lines"},
		"a later version": {`{"kind":"holdfast sessions","version":2}`, "it has version 2"},
		"lines missing":   {head + `{"end":true,"count":1}`, "expected 1 sessions and keys, found 0"},
		"own keys":        {head + `{"key":"aG9sZGZhc3Q6ZXBvY2g=","type":"string","items":["OQ=="]}`, "reserved by Holdfast"},
		"a type":          {head + `{"key":"YQ==","type":"module"}`, `type "module"`},
		"half a pair":     {head + `{"key":"YQ==","type":"hash","items":["YQ=="]}`, "invalid hash with 1 items"},
		"a database":      {head + `{"key":"YQ==","db":16,"type":"string","items":["YQ=="]}`, "database 16"},
		"no name":         {head + `{"session":""}`, "a session name must be 1 to"},
	} {
		_, err := b.Import(t.Context(), strings.NewReader(c.text), false)
		if !errors.Is(err, ownership.ErrDump) || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: %v, want %s", name, err, c.want)
		}
	}
}

// A malformed dump may only cause an error.
func FuzzDump(f *testing.F) {
	f.Add([]byte(`{"kind":"holdfast sessions","version":1}` + "\n" + `{"key":"YQ==","type":"stream","items":["NS0x","Mg==","YQ==","Yg=="]}` + "\n" + `{"end":true,"count":1}`))
	f.Add([]byte(`{"kind":"holdfast sessions","version":1}{"session":"a","state":"YQ=="}{"end":true,"count":1}`))
	f.Fuzz(func(t *testing.T, text []byte) {
		n, err := ownership.CheckDump(bytes.NewReader(text))
		if err == nil && n > int64(len(text)) {
			t.Errorf("%d lines in %d bytes", n, len(text))
		}
	})
}
