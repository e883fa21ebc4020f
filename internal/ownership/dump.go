package ownership

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"
)

// A dump holds everything in a service's store as JSON lines: a header, one line per owned session
// or other key, and a trailer. It can be imported into the store of any service.
const (
	dumpKind    = "holdfast sessions"
	dumpVersion = 1
	databases   = 16
	dumpBatch   = 256 // keys per SCAN
)

// ErrDump means that a dump is invalid or truncated.
var ErrDump = errors.New("not a complete session dump")

// dumpLine is a line of a dump.
type dumpLine struct {
	Kind    string `json:"kind,omitempty"` // header only
	Version int    `json:"version,omitempty"`

	Session *string `json:"session,omitempty"`
	State   []byte  `json:"state,omitempty"`

	Key  []byte `json:"key,omitempty"`
	DB   int    `json:"db,omitempty"`
	Type string `json:"type,omitempty"` // as reported by TYPE
	// Items holds the value: one string, the elements of a list or set, or alternating fields and
	// values (hash) or members and scores (sorted set). For a stream, each entry is its ID, the
	// number of strings that follow, and those strings.
	Items [][]byte `json:"items,omitempty"`

	Dies int64 `json:"expires,omitempty"` // expiry in Unix ms; 0 for none

	End   bool  `json:"end,omitempty"`
	Count int64 `json:"count,omitempty"` // lines between header and trailer
}

// Export writes a dump. Each session and key is read atomically, but the dump is not a
// point-in-time snapshot.
func (b *Registry) Export(ctx context.Context, w io.Writer) (count int64, err error) {
	buf := bufio.NewWriterSize(w, 64<<10)
	out := json.NewEncoder(buf)
	if err := out.Encode(dumpLine{Kind: dumpKind, Version: dumpVersion}); err != nil {
		return 0, err
	}
	err = b.eachDatabase(ctx, func(client *redis.Client, db int) error {
		n, err := exportDatabase(ctx, client, db, out)
		count += n
		return err
	})
	if err != nil {
		return count, fmt.Errorf("export sessions: %w", err)
	}
	if err := out.Encode(dumpLine{End: true, Count: count}); err != nil {
		return count, err
	}
	return count, buf.Flush()
}

// clientFor returns a client for database db, or nil if the store has fewer databases.
func (b *Registry) clientFor(ctx context.Context, db int) (*redis.Client, error) {
	if db == b.client.Options().DB {
		return b.client, nil
	}
	opt := *b.client.Options()
	opt.DB = db
	client := redis.NewClient(&opt)
	err := client.Ping(ctx).Err()
	if err == nil {
		return client, nil
	}
	client.Close()
	if strings.Contains(err.Error(), "out of range") {
		return nil, nil
	}
	return nil, fmt.Errorf("reach database %d of the session store: %w", db, err)
}

func exportDatabase(ctx context.Context, client *redis.Client, db int, out *json.Encoder) (count int64, err error) {
	written := map[string]bool{} // SCAN may return a key twice
	for cursor := uint64(0); ; {
		keys, next, err := client.Scan(ctx, cursor, "", dumpBatch).Result()
		if err != nil {
			return count, err
		}
		for _, key := range keys {
			if written[key] {
				continue
			}
			written[key] = true
			line, err := exportKey(ctx, client, db, key)
			if err != nil {
				return count, fmt.Errorf("key %q: %w", key, err)
			}
			if line == nil {
				continue
			}
			if err := out.Encode(line); err != nil {
				return count, err
			}
			count++
		}
		if cursor = next; cursor == 0 {
			return count, nil
		}
	}
}

// exportKey returns the dump line for a key, or nil if the key should be skipped.
func exportKey(ctx context.Context, client *redis.Client, db int, key string) (*dumpLine, error) {
	name, owned := strings.CutPrefix(key, sessionKey(""))
	if !owned && strings.HasPrefix(key, prefix) {
		return nil, nil // indexes are rebuilt on import
	}
	kind, err := client.Type(ctx, key).Result()
	if err != nil || kind == "none" {
		return nil, err
	}
	pipe := client.TxPipeline()
	ttl := pipe.PTTL(ctx, key)
	read, err := reader(ctx, pipe, kind, key)
	if err != nil {
		return nil, err
	}
	now := time.Now()
	if _, err := pipe.Exec(ctx); err != nil && !errors.Is(err, redis.Nil) {
		return nil, err
	}
	items := read()
	if len(items) == 0 { // a stream that was trimmed to nothing, which a dump cannot hold
		return nil, nil
	}
	line := dumpLine{Key: []byte(key), DB: db, Type: kind, Items: items}
	if left := ttl.Val(); left > 0 {
		line.Dies = now.Add(left).UnixMilli()
	} else if left == -2 { // deleted meanwhile
		return nil, nil
	}
	if !owned {
		return &line, nil
	}
	line = dumpLine{Session: &name, Dies: line.Dies, State: []byte{}}
	for ; len(items) > 1; items = items[2:] {
		if string(items[0]) == "state" {
			line.State = items[1]
		}
	}
	return &line, nil
}

// reader queues the command that reads a key on pipe. Call items after the pipeline has run.
func reader(ctx context.Context, pipe redis.Pipeliner, kind, key string) (items func() [][]byte, err error) {
	switch kind {
	case "string":
		c := pipe.Get(ctx, key)
		return func() [][]byte { return [][]byte{[]byte(c.Val())} }, nil
	case "hash":
		c := pipe.HGetAll(ctx, key)
		return func() (out [][]byte) {
			for field, value := range c.Val() {
				out = append(out, []byte(field), []byte(value))
			}
			return out
		}, nil
	case "list":
		c := pipe.LRange(ctx, key, 0, -1)
		return func() [][]byte { return bytesOf(c.Val()) }, nil
	case "set":
		c := pipe.SMembers(ctx, key)
		return func() [][]byte { return bytesOf(c.Val()) }, nil
	case "zset":
		c := pipe.ZRangeWithScores(ctx, key, 0, -1)
		return func() (out [][]byte) {
			for _, z := range c.Val() {
				out = append(out, []byte(z.Member.(string)), strconv.AppendFloat(nil, z.Score, 'g', -1, 64)) //nolint:forcetypeassert // guaranteed by go-redis
			}
			return out
		}, nil
	case "stream":
		c := pipe.Do(ctx, "XRANGE", key, "-", "+") // pipe.XRange would drop duplicate fields
		return func() (out [][]byte) {
			entries, _ := c.Slice()
			for _, e := range entries {
				entry := e.([]any) //nolint:forcetypeassert // XRANGE returns an ID and a list of strings
				texts := entry[1].([]any)
				out = append(out, []byte(entry[0].(string)), strconv.AppendInt(nil, int64(len(texts)), 10))
				for _, text := range texts {
					out = append(out, []byte(text.(string)))
				}
			}
			return out
		}, nil
	}
	return nil, fmt.Errorf("it is of type %q, which is not exported", kind)
}

func bytesOf(texts []string) [][]byte {
	out := make([][]byte, len(texts))
	for i, text := range texts {
		out[i] = []byte(text)
	}
	return out
}

// Imported summarizes an Import.
type Imported struct {
	Read     int64 `json:"read" doc:"Number of sessions and keys in the dump"`
	Existing int64 `json:"existing" doc:"Number that already existed and were left unchanged"`
	Expired  int64 `json:"expired" doc:"Number that had expired"`
}

// Import reads a dump into the store. Existing sessions and keys are kept unless replace is set. A
// replaced session has no owner until its next request. Import returns ErrDump if r is truncated or
// invalid; earlier lines stay imported.
func (b *Registry) Import(ctx context.Context, r io.Reader, replace bool) (done Imported, err error) {
	clients := map[int]*redis.Client{}
	defer func() {
		for _, client := range clients {
			if client != b.client {
				client.Close()
			}
		}
	}()
	done.Read, err = readDump(r, func(line *dumpLine) error {
		if line.Dies > 0 && line.Dies <= time.Now().UnixMilli() {
			done.Expired++
			return nil
		}
		client := clients[line.DB]
		if client == nil {
			var err error
			if client, err = b.clientFor(ctx, line.DB); err != nil {
				return err
			}
			if client == nil {
				return fmt.Errorf("the store has no database %d", line.DB)
			}
			clients[line.DB] = client
		}
		var put bool
		var err error
		if line.Session != nil {
			put, err = b.put(ctx, line, replace)
		} else {
			put, err = importKey(ctx, client, line, replace)
		}
		if err == nil && !put {
			done.Existing++
		}
		return err
	})
	return done, err
}

// CheckDump validates a dump and returns its number of sessions and keys, or ErrDump.
func CheckDump(r io.Reader) (int64, error) { return readDump(r, func(*dumpLine) error { return nil }) }

// readDump calls each for the lines between header and trailer.
func readDump(r io.Reader, each func(*dumpLine) error) (count int64, err error) {
	in := json.NewDecoder(bufio.NewReaderSize(r, 64<<10))
	for n := 0; ; n++ {
		var line dumpLine
		switch err := in.Decode(&line); {
		case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
			return count, fmt.Errorf("%w: it is truncated after %d lines", ErrDump, n)
		case err != nil:
			return count, fmt.Errorf("%w: line %d: %w", ErrDump, n+1, err)
		case n == 0 && (line.Kind != dumpKind || line.Version < 1):
			return count, fmt.Errorf("%w: line 1 is not a dump header", ErrDump)
		case n == 0 && line.Version > dumpVersion:
			return count, fmt.Errorf("%w: it has version %d, but this build supports %d", ErrDump, line.Version, dumpVersion)
		case n == 0:
			continue
		case line.End && line.Count != count:
			return count, fmt.Errorf("%w: expected %d sessions and keys, found %d", ErrDump, line.Count, count)
		case line.End:
			return count, nil
		}
		if err := line.check(); err != nil {
			return count, fmt.Errorf("%w: line %d: %w", ErrDump, n+1, err)
		}
		if err := each(&line); err != nil {
			return count, fmt.Errorf("line %d: %w", n+1, err)
		}
		count++
	}
}

func (l *dumpLine) check() error {
	switch {
	case l.Session != nil && len(l.State) > MaxState:
		return ErrState
	case l.Session != nil:
		return check(*l.Session)
	case l.DB < 0 || l.DB >= databases:
		return fmt.Errorf("database %d", l.DB)
	case strings.HasPrefix(string(l.Key), prefix):
		return fmt.Errorf("the key %q is reserved by Holdfast", l.Key)
	}
	pairs := len(l.Items)%2 == 0
	switch l.Type {
	case "string":
		if len(l.Items) != 1 {
			return fmt.Errorf("invalid string with %d items", len(l.Items))
		}
	case "hash", "zset":
		if !pairs || len(l.Items) == 0 {
			return fmt.Errorf("invalid %s with %d items", l.Type, len(l.Items))
		}
	case "list", "set", "stream":
		if len(l.Items) == 0 {
			return fmt.Errorf("invalid %s with no items", l.Type)
		}
	default:
		return fmt.Errorf("type %q", l.Type)
	}
	return nil
}

// defaultTTLMillis is the lifetime of an imported session that has no expiry. Export never writes
// one.
const defaultTTLMillis = int64(24 * time.Hour / time.Millisecond)

func (b *Registry) put(ctx context.Context, line *dumpLine, replace bool) (bool, error) {
	left, dies := defaultTTLMillis, line.Dies
	if dies > 0 {
		left = max(1, dies-time.Now().UnixMilli())
	} else {
		dies = time.Now().UnixMilli() + left
	}
	done, err := putScript.Run(ctx, b.client, []string{sessionKey(*line.Session), prefix + "epoch", allKey},
		*line.Session, line.State, left, dies, replace, prefix+"owned-by:", channel, leastEpoch()).Int()
	if err != nil {
		return false, fmt.Errorf("import session %q: %w", *line.Session, err)
	}
	return done == 1, nil
}

func importKey(ctx context.Context, client *redis.Client, line *dumpLine, replace bool) (done bool, err error) {
	key := string(line.Key)
	err = client.Watch(ctx, func(tx *redis.Tx) error {
		there, err := tx.Exists(ctx, key).Result()
		if err != nil || there > 0 && !replace {
			return err
		}
		_, err = tx.TxPipelined(ctx, func(pipe redis.Pipeliner) error {
			if there > 0 {
				pipe.Del(ctx, key)
			}
			if err := writeKey(ctx, pipe, key, line); err != nil {
				return err
			}
			if line.Dies > 0 {
				pipe.PExpireAt(ctx, key, time.UnixMilli(line.Dies))
			}
			return nil
		})
		done = err == nil
		return err
	}, key)
	if errors.Is(err, redis.TxFailedErr) { // the service wrote it meanwhile, so its value is newer
		return false, nil
	}
	if err != nil {
		return false, fmt.Errorf("import key %q: %w", key, err)
	}
	return done, nil
}

func writeKey(ctx context.Context, pipe redis.Pipeliner, key string, line *dumpLine) error {
	all := make([]any, len(line.Items))
	for i, item := range line.Items {
		all[i] = item
	}
	switch line.Type {
	case "string":
		pipe.Set(ctx, key, line.Items[0], 0)
	case "hash":
		pipe.HSet(ctx, key, all...)
	case "list":
		pipe.RPush(ctx, key, all...)
	case "set":
		pipe.SAdd(ctx, key, all...)
	case "zset":
		for i := 0; i < len(line.Items); i += 2 {
			score, err := strconv.ParseFloat(string(line.Items[i+1]), 64)
			if err != nil {
				return fmt.Errorf("parse score: %w", err)
			}
			pipe.ZAdd(ctx, key, redis.Z{Score: score, Member: line.Items[i]})
		}
	case "stream":
		for rest := line.Items; len(rest) > 0; {
			if len(rest) < 2 {
				return errors.New("stream entry has no length")
			}
			n, err := strconv.Atoi(string(rest[1]))
			if err != nil || n < 2 || n > len(rest)-2 {
				return fmt.Errorf("stream entry has invalid length %q", rest[1])
			}
			values := make([]any, n)
			for i, text := range rest[2 : 2+n] {
				values[i] = text
			}
			pipe.XAdd(ctx, &redis.XAddArgs{Stream: key, ID: string(rest[0]), Values: values})
			rest = rest[2+n:]
		}
	}
	return nil
}
