package e2e

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/history"
	"github.com/holdfast/holdfast/test/netlab"
)

var (
	faultCount = flag.Int("faults", 0, "number of faults in TestNoSessionIsLostUnderFaults")
	faultSeed  = flag.Uint64("faultseed", 1, "seed of the random faults")
)

const (
	liveSessions = 10_000
	hotKeys      = 8 // keys of each kind that all clients write
	usersPerNode = 3
	usersPace    = 15 * time.Millisecond // interval between a client's operations
	// failureBackoff is a client's pause after a failed operation. The checker cannot handle
	// thousands of operations with unknown outcomes.
	failureBackoff = 100 * time.Millisecond
)

// Three nodes store 10,000 sessions. go-redis and redis-py read and write them on each node while
// faults hit one at a time. The history must be linearizable: no acknowledged write is lost or
// applied twice, and all sessions survive. Owned sessions keep counting.
func TestNoSessionIsLostUnderFaults(t *testing.T) {
	if *faultCount == 0 {
		t.Skip("a long fault run: make run SUITE=faults")
	}
	s := netlab.Cluster(t, 3)
	for _, n := range s.Nodes {
		n.LimitDisk("640m")
	}
	startAll(t, s)
	a := deploy(t, s.Nodes[0], counting(t, 3, "")+fmt.Sprintf(`  cart:
    x-holdfast: {go: {dir: %q, package: ./test/e2e/server}, kind: stateless, sessions: shared}
`, repository(t)))
	a.waitReady("web", 3)
	cart := a.waitReady("cart", 1)[0]
	on, _ := nodeOf(t, s, cart.Node)
	url := app{on, a.dir}.environ(cart, "REDIS_URL")
	e := &experiment{segment: s, status: watchStatus(t, s), url: url, acked: map[*netlab.Node][]int64{}, heard: map[string]int{}}
	e.settle()
	e.fill(t)
	t.Logf("go test ./test/e2e -run %s -faults %d -faultseed %d", t.Name(), *faultCount, *faultSeed)

	var clients sync.WaitGroup
	defer clients.Wait()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	for i, n := range s.Nodes {
		for j := range usersPerNode {
			clients.Go(func() { e.use(ctx, n, i*usersPerNode+j) })
		}
		clients.Go(func() { e.usePython(ctx, n, 100*(i+1)) })
		clients.Go(func() { e.play(ctx, app{n, a.dir}) })
	}
	var gaps []time.Duration
	for _, f := range randomFaults(s, *faultSeed, *faultCount, sessionFaults...) {
		leads := e.leader() == f.Node
		begin := monotonic()
		mended := f.Do()
		e.status.awaitAll()
		e.settle()
		gap, on := e.gap(f.Node, begin, monotonic())
		t.Logf("  its node led: %t; longest time without an acknowledged write: %s, on %s; settled after %s", leads,
			gap.Round(time.Millisecond), on, time.Since(mended).Round(time.Millisecond))
		if leads {
			gaps = append(gaps, gap)
		}
	}
	cancel()
	clients.Wait()
	e.status.forgetClients()
	e.checkAll(t)
	if slices.Sort(gaps); len(gaps) > 0 {
		t.Logf("writes waited for, when the node that led was hit (%d times): median %s, longest %s", len(gaps),
			gaps[len(gaps)/2].Round(time.Millisecond), gaps[len(gaps)-1].Round(time.Millisecond))
	}
}

// experiment is the client workload on the sessions of service cart and on the owned sessions of
// service web.
type experiment struct {
	segment *netlab.Segment
	status  *statusWatch
	url     string
	history history.History

	mu    sync.Mutex
	acked map[*netlab.Node][]int64 // times of acknowledged writes, by node
	heard map[string]int           // counts of client errors
}

// failed records an error that a client got.
func (e *experiment) failed(err string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.heard[err]++
}

// monotonic is a clock that all processes of this machine share.
func monotonic() int64 {
	var ts unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_MONOTONIC, &ts); err != nil {
		panic(err)
	}
	return ts.Nano()
}

// environ returns a variable of the first process of a replica on the node.
func (a app) environ(r api.ReplicaView, name string) (value string) {
	a.T.Helper()
	a.Eventually(time.Minute, r.ID+" has begun with "+name, func() error {
		for _, line := range strings.Split(a.Output("cat", fmt.Sprintf("/proc/%d/environ", r.Status.PID)), "\x00") {
			if found, ok := strings.CutPrefix(line, name+"="); ok {
				value = found
				return nil
			}
		}
		return errors.New("it has none")
	})
	return value
}

// errUnsent is a command that did not reach the store.
type errUnsent struct{ error }

func (e errUnsent) Unwrap() error { return e.error }

// oneConnection returns go-redis options for a single connection without retries, so that each
// command is one operation.
func oneConnection(t netlab.TB, url string) *redis.Options {
	opt, err := redis.ParseURL(url)
	if err != nil {
		t.Fatal(err)
	}
	opt.MaxRetries, opt.PoolSize, opt.DialerRetries = -1, 1, 1
	return opt
}

// client is go-redis on a node.
func (e *experiment) client(n *netlab.Node) *redis.Client {
	opt := oneConnection(n.T, e.url)
	opt.ReadTimeout = 10 * time.Second
	opt.Dialer = func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := n.Dial(ctx, network, addr)
		if err != nil {
			return nil, errUnsent{err}
		}
		return conn, nil
	}
	return redis.NewClient(opt)
}

func session(i int) string { return fmt.Sprintf("sess:%d", i) }

// fill writes all sessions.
func (e *experiment) fill(t *testing.T) {
	t.Helper()
	client := e.client(e.segment.Nodes[0])
	defer client.Close()
	pipe := client.Pipeline()
	numbers := make([]int, liveSessions)
	for i := range numbers {
		value := fmt.Sprint("first ", i)
		numbers[i] = e.history.Begin(0, history.Op{Kind: history.Set, Key: session(i), Value: value}, monotonic())
		pipe.Set(t.Context(), session(i), value, 0)
	}
	if _, err := pipe.Exec(t.Context()); err != nil {
		t.Fatal(err)
	}
	for _, n := range numbers {
		e.history.End(n, "OK", monotonic())
	}
}

// checkAll reads every key and checks the whole history.
func (e *experiment) checkAll(t *testing.T) {
	t.Helper()
	for _, n := range e.segment.Nodes {
		client := e.client(n)
		defer client.Close()
		pipe := client.Pipeline()
		var numbers []int
		var answers []*redis.StringCmd
		read := func(key string) {
			numbers = append(numbers, e.history.Begin(0, history.Op{Kind: history.Get, Key: key}, monotonic()))
			answers = append(answers, pipe.Get(t.Context(), key))
		}
		for i := range liveSessions {
			read(session(i))
		}
		for i := range hotKeys {
			read(fmt.Sprint("n", i))
			read(fmt.Sprint("r", i))
		}
		if _, err := pipe.Exec(t.Context()); err != nil && !errors.Is(err, redis.Nil) {
			t.Fatalf("read all sessions on %s: %v", n.Name, err)
		}
		lost := 0
		for i, answer := range answers {
			e.history.End(numbers[i], answer.Val(), monotonic())
			if i < liveSessions && answer.Val() == "" {
				lost++
			}
		}
		if lost > 0 {
			t.Errorf("%d of %d sessions are lost on %s", lost, liveSessions, n.Name)
		}
	}
	all, answered := e.history.Counts()
	t.Logf("%d operations on %d sessions and %d keys that all write; %d have no answer", all, liveSessions, 2*hotKeys, all-answered)
	for err, n := range e.heard {
		t.Logf("heard %d times: %s", n, err)
	}
	if err := e.history.Check(); err != nil {
		t.Error(err)
	}
}

// draw picks a client's next operation. seen holds the values that it last saw.
func draw(r *rand.Rand, seen map[string]string, value string) history.Op {
	op := history.Op{Kind: history.Get, Value: value}
	write := r.IntN(2) == 0
	switch r.IntN(4) {
	case 0:
		if op.Key = fmt.Sprint("n", r.IntN(hotKeys)); write {
			op.Kind = history.Incr
		}
	case 1:
		op.Key = fmt.Sprint("r", r.IntN(hotKeys))
		if op.Want = seen[op.Key]; write {
			op.Kind = history.Set
		}
		if write && op.Want != "" && r.IntN(2) == 0 {
			op.Kind = history.Swap
		}
	default:
		if op.Key = session(r.IntN(liveSessions)); write {
			op.Kind = history.Set
		}
	}
	return op
}

// use reads and writes with go-redis on n until ctx is canceled.
func (e *experiment) use(ctx context.Context, n *netlab.Node, id int) {
	client := e.client(n)
	defer client.Close()
	r, seen := rand.New(rand.NewPCG(*faultSeed, uint64(id)+1)), map[string]string{}
	pace := time.NewTicker(usersPace)
	defer pace.Stop()
	for i := 0; ; i++ {
		select {
		case <-ctx.Done():
			return
		case <-pace.C:
		}
		op := draw(r, seen, fmt.Sprintf("%d.%d", id, i))
		var words []any
		for _, word := range op.Command() {
			words = append(words, word)
		}
		number := e.history.Begin(id, op, monotonic())
		answer, err := client.Do(context.WithoutCancel(ctx), words...).Result()
		switch {
		case errors.As(err, new(errUnsent)):
			e.history.Undone(number)
		case errors.Is(err, redis.Nil):
			e.answered(n, number, op, "")
		case err == nil:
			text := fmt.Sprint(answer)
			e.answered(n, number, op, text)
			if op.Kind == history.Get {
				seen[op.Key] = text
			}
		default:
			e.failed(err.Error())
		}
		if err != nil && !errors.Is(err, redis.Nil) {
			pause.For(ctx, failureBackoff)
		}
	}
}

func (e *experiment) answered(n *netlab.Node, number int, op history.Op, text string) {
	now := monotonic()
	e.history.End(number, text, now)
	if op.Kind == history.Get {
		return
	}
	e.status.served("session writes on " + n.Name)
	e.mu.Lock()
	defer e.mu.Unlock()
	e.acked[n] = append(e.acked[n], now)
}

// gap returns the longest interval without an acknowledged write on any node but hit, and that
// node's name.
func (e *experiment) gap(hit *netlab.Node, from, to int64) (longest time.Duration, on string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for n, acked := range e.acked {
		if n == hit {
			continue
		}
		last := from
		for _, at := range append(slices.Clone(acked), to) {
			if took := time.Duration(min(at, to) - last); took > longest {
				longest, on = took, n.Name
			}
			last = max(last, at)
		}
	}
	return longest, on
}

// pythonUser is the redis-py client. It prints "b NUMBER TIME KIND KEY VALUE" when an operation
// begins, "e NUMBER TIME RESPONSE" when it ends, "u NUMBER" if it could not connect, and "f ERROR"
// on failure.
const pythonUser = `
import random, sys, time, redis
url, sessions, keys = sys.argv[1], int(sys.argv[2]), int(sys.argv[3])
random.seed(int(sys.argv[4]))
r = redis.Redis.from_url(url, socket_timeout=10, decode_responses=True)
n = 0
while True:
    time.sleep(0.015)
    n += 1
    kind, key, value = "get", "sess:%d" % random.randrange(sessions), "py%s.%d" % (sys.argv[4], n)
    if random.random() < 0.3:
        key = "n%d" % random.randrange(keys)
    if random.random() < 0.5:
        kind = "incr" if key[0] == "n" else "set"
    print("b", n, time.monotonic_ns(), kind, key, value, flush=True)
    try:
        answer = {"get": r.get, "incr": r.incr, "set": lambda k: r.set(k, value)}[kind](key)
        if answer is True:
            answer = "OK"
        print("e", n, time.monotonic_ns(), "" if answer is None else answer, flush=True)
    except redis.ConnectionError as e:
        if " connecting to " in str(e):
            print("u", n, flush=True)
        else:
            print("f", e, flush=True)
        time.sleep(0.1)
    except redis.RedisError as e:
        print("f", e, flush=True)
        time.sleep(0.1)
`

// usePython reads and writes with redis-py on n, across power cuts, until ctx is canceled.
func (e *experiment) usePython(ctx context.Context, n *netlab.Node, id int) {
	for ; ctx.Err() == nil; id++ {
		numbers := map[string]int{}
		n.Follow(ctx, func(line string) { e.note(numbers, id, line) },
			"/usr/bin/python3", "-c", pythonUser, e.url, fmt.Sprint(liveSessions), fmt.Sprint(hotKeys), fmt.Sprint(id))
		pause.For(ctx, failureBackoff)
	}
}

// note records a line of pythonUser's output.
func (e *experiment) note(numbers map[string]int, id int, line string) {
	words := strings.SplitN(line, " ", 6)
	var at int64
	if len(words) > 2 {
		fmt.Sscan(words[2], &at)
	}
	switch words[0] {
	case "b":
		numbers[words[1]] = e.history.Begin(id, history.Op{Kind: history.Kind(words[3]), Key: words[4], Value: words[5]}, at)
	case "e":
		e.history.End(numbers[words[1]], strings.Join(words[3:], " "), at)
	case "u":
		e.history.Undone(numbers[words[1]])
	case "f":
		e.failed(strings.Join(words[1:], " "))
	}
}

// play increments an owned session through a's gateway until ctx is canceled. A failed request may
// have been applied.
func (e *experiment) play(ctx context.Context, a app) {
	p := newPlayer(a)
	pace := time.NewTicker(usersPace)
	defer pace.Stop()
	for {
		if last := p.n; p.ask() == nil && p.n <= last {
			a.T.Errorf("a session on %s has counted to %d after %d", a.Name, p.n, last)
		}
		select {
		case <-ctx.Done():
			return
		case <-pace.C:
		}
	}
}

// statuses returns the node's view of the keyspaces.
func statuses(ctx context.Context, n *netlab.Node) ([]holdfast.SessionStatus, error) {
	client := api.Dial(n.Socket())
	defer client.Close()
	return client.Sessions(ctx)
}

// settle waits until all nodes have all writes.
func (e *experiment) settle() {
	t := e.segment.T
	for _, n := range e.segment.Nodes {
		n.Eventually(2*time.Minute, "all nodes keep the sessions on "+n.Name, func() error {
			all, err := statuses(t.Context(), n)
			if err != nil {
				return err
			}
			for _, s := range all {
				if len(s.Voters) != 3 || len(s.Lagging) > 0 || s.Leader == "" {
					return fmt.Errorf("%+v", s)
				}
			}
			if len(all) != 2 {
				return fmt.Errorf("%d key spaces", len(all))
			}
			return nil
		})
	}
}

// leader waits for cart's keyspace to have a leader and returns it. Leadership may be in transfer.
func (e *experiment) leader() (leads *netlab.Node) {
	first := e.segment.Nodes[0]
	first.Eventually(time.Minute, "a node leads cart", func() error {
		all, err := statuses(e.segment.T.Context(), first)
		if err != nil {
			return err
		}
		v, err := clusterOf(first)
		if err != nil {
			return err
		}
		for _, s := range all {
			for _, n := range v.Nodes {
				if s.Service == "cart" && n.ID == s.Leader {
					leads = e.segment.Nodes[slices.IndexFunc(e.segment.Nodes, func(on *netlab.Node) bool { return on.Name == n.Name })]
					return nil
				}
			}
		}
		return fmt.Errorf("%+v", all)
	})
	return leads
}
