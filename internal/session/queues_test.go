package session

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/session/keyspace"
	"github.com/holdfast/holdfast/internal/session/raftgroup"
	"github.com/holdfast/holdfast/test/testenv"
)

var python = flag.String("python", "/usr/bin/python3", "interpreter that has Celery and RQ")

// threeNodes returns the addresses of three replicas, by Raft ID from 1, once they have a leader.
func threeNodes(t *testing.T) (w *wire, addrs []string) {
	w = &wire{groups: map[uint64]*raftgroup.Group{}}
	for id := range uint64(3) {
		addrs = append(addrs, serveOn(t, w.join(t, id+1, "", 1, 2, 3), nil))
	}
	dial(t, addrs[0], "secret").await(":0", "DEL", "nothing")
	return w, addrs
}

// await repeats a command until its reply contains want.
func (c *client) await(want string, args ...string) {
	c.t.Helper()
	for !strings.Contains(c.do(args...), want) { // the connection has a deadline
		time.Sleep(time.Millisecond)
	}
}

func (c *client) awaitBlocked(n int) {
	c.t.Helper()
	c.await(fmt.Sprintf(`blocked_clients:%d\r`, n), "INFO", "clients")
}

func (c *client) expectReply(want string) {
	c.t.Helper()
	if got := c.reply(); got != want {
		c.t.Errorf("%s, want %s", got, want)
	}
}

// Job queues and socket.io give the same results on three replicas as on one Redis.
func TestQueueLibraries(t *testing.T) {
	for script, interpreter := range map[string]string{
		"python/celery_app.py": *python, "python/rq_app.py": *python, "node/bullmq.js": "node", "node/socketio.js": "node",
	} {
		path, env := testenv.Program(t, interpreter), append(os.Environ(), "PYTHONDONTWRITEBYTECODE=1", "NODE_PATH="+modules(t))
		t.Run(script, func(t *testing.T) {
			t.Parallel()
			run := func(addrs ...string) string {
				const scheme = "redis://default:secret@"
				ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
				defer cancel()
				var log bytes.Buffer
				cmd := exec.CommandContext(ctx, path, "testdata/"+script)
				cmd.Env, cmd.Stderr = append([]string{"STORES=" + scheme + strings.Join(addrs, " "+scheme)}, env...), &log
				cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // with its workers
				cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
				out, err := cmd.Output()
				if err != nil {
					t.Errorf("%s: %v\n%s", addrs, err, &log)
				}
				return string(out)
			}
			one, theirs := redis(t, "--requirepass", "secret"), make(chan string, 1)
			_, three := threeNodes(t)
			go func() { theirs <- run(one, one, one) }()
			got, want := run(three...), <-theirs
			if t.Log(got); got != want || len(got) < 100 {
				t.Errorf("with Redis:\n%s", want)
			}
		})
	}
}

// Consumers on two nodes get every element once, although the leader stops halfway.
func TestBlockingPopsSurviveFailover(t *testing.T) {
	w, addrs := threeNodes(t)
	leader := w.groups[1].Leader()
	const elements, consumers = 600, 6
	got := make(chan string, 2*elements)
	var running sync.WaitGroup
	for i := range uint64(consumers) {
		c := dial(t, addrs[(leader+i%2)%3], "secret")
		running.Go(func() {
			for {
				fmt.Fprint(c, "BRPOP other q 0.05\r\n")
				reply, err := c.read()
				if err != nil || reply == `["q" "end"]` {
					return
				}
				if reply[0] == '[' {
					got <- reply
				}
			}
		})
	}
	producer := dial(t, addrs[leader%3], "secret")
	for i := range elements {
		if producer.do("LPUSH", "q", fmt.Sprint(i)); i == elements/2 {
			w.groups[leader].Close()
			producer.await(":0", "DEL", "nothing")
		}
	}
	for range consumers {
		producer.do("LPUSH", "q", "end")
	}
	running.Wait()
	n, distinct := len(got), map[string]bool{}
	for range n {
		distinct[<-got] = true
	}
	if n != elements || len(distinct) != elements {
		t.Errorf("popped %d elements, %d distinct, of %d", n, len(distinct), elements)
	}
}

// slowLog passes the commands that contain holds to the test instead of submitting them.
type slowLog struct {
	Log
	holds string
	pops  chan heldPop
}

type heldPop struct {
	submit func()
	fail   func(error)
}

func (l *slowLog) Submit(batch []byte, done func([][]byte, error)) {
	if !bytes.Contains(batch, []byte(l.holds)) {
		l.Log.Submit(batch, done)
		return
	}
	l.pops <- heldPop{
		submit: func() { l.Log.Submit(batch, done) },
		fail:   func(err error) { done(nil, err); done = func([][]byte, error) {} },
	}
}

// A pop that is in the log when its client stops waiting loses nothing.
func TestPopInFlight(t *testing.T) {
	w, log := &wire{groups: map[uint64]*raftgroup.Group{}}, &slowLog{holds: "HOLDFAST.POP", pops: make(chan heldPop, 1)}
	addr := serveOn(t, func(s *keyspace.Space) (_ Log, err error) {
		log.Log, err = w.join(t, 1, "", 1)(s)
		return log, err
	}, nil)
	admin := dial(t, addr, "secret")
	admin.do("RPUSH", "q", "a", "b")
	admin.do("ZADD", "z", "0.5", "m")
	begin := func(args ...string) (*client, heldPop) {
		c := dial(t, addr, "secret")
		c.send(args...)
		return c, <-log.pops
	}
	finish := func(pop heldPop) {
		pop.submit()
		admin.do("DEL", "nothing") // follows it in the log
	}

	c, pop := begin("BLPOP", "q", "0")
	c.Close()
	admin.awaitBlocked(0)
	finish(pop)
	admin.await(`["a" "b"]`, "LRANGE", "q", "0", "-1")

	c, pop = begin("BZPOPMIN", "z", "0")
	pop.fail(raftgroup.ErrUnknown)
	c.expectReply(raftgroup.ErrUnknown.Error())
	finish(pop)
	admin.await(`"0.5"`, "ZSCORE", "z", "m")

	c, pop = begin("BRPOP", "q", "0.001")
	admin.expect("null", "BLPOP", "nothing", "0.02") // outlasts the timeout of c
	finish(pop)
	c.expectReply(`["q" "b"]`)

	c, pop = begin("BRPOP", "q", "0")
	admin.expect(`"a"`, "LPOP", "q")
	finish(pop)
	admin.do("RPUSH", "q", "c")
	finish(<-log.pops)
	c.expectReply(`["q" "c"]`)
}

// Celery subscribes to each result without waiting for the reply, and then starts the task.
func TestSubscriptionsDoNotWaitForEarlierOnes(t *testing.T) {
	w, log := &wire{groups: map[uint64]*raftgroup.Group{}}, &slowLog{holds: "result", pops: make(chan heldPop, 2)}
	addr := serveOn(t, func(s *keyspace.Space) (_ Log, err error) {
		log.Log, err = w.join(t, 1, "", 1)(s)
		return log, err
	}, nil)
	c := dial(t, addr, "secret")
	fmt.Fprint(c, "SUBSCRIBE result1\r\nSUBSCRIBE result2\r\nPING\r\n")
	var announcements []heldPop
	for range 2 {
		select {
		case a := <-log.pops:
			announcements = append(announcements, a)
		case <-time.After(time.Minute):
			t.Fatal("the second subscription waits for the log")
		}
	}
	for _, a := range announcements {
		a.submit()
	}
	for _, want := range []string{`["subscribe" "result1" :1]`, `["subscribe" "result2" :2]`, `["pong" ""]`} {
		c.expectReply(want)
	}
}

func TestHandoverKeepsBlockedPops(t *testing.T) {
	old, addr := expecting(t, nil)
	next, _ := expecting(t, nil)
	for _, s := range []*Server{old, next} {
		if err := s.Open(Service{Name: "app", Passwords: []string{"secret"}}, nil); err != nil {
			t.Fatal(err)
		}
	}
	producer, patient, hasty := dial(t, addr, "secret"), dial(t, addr, "secret"), dial(t, addr, "secret")
	patient.send("BLPOP", "q", "0")
	hasty.send("BLPOP", "other", "3600")
	producer.awaitBlocked(2)
	old.Handover(t.Context(), func(c ConnState) {
		if c.FD, _ = unix.FcntlInt(uintptr(c.FD), unix.F_DUPFD_CLOEXEC, 0); !c.Deadline.IsZero() {
			c.Deadline = c.Deadline.Add(-time.Hour)
		}
		next.Adopt([]ConnState{c})
	})
	hasty.expectReply("null")
	producer.expect(":1", "RPUSH", "q", "job")
	patient.expectReply(`["q" "job"]`)
}

func TestSubscribersAreCountedOnEveryNode(t *testing.T) {
	_, addrs := threeNodes(t)
	for i, addr := range addrs {
		sub, other := dial(t, addr, "secret"), dial(t, addrs[(i+1)%3], "secret")
		sub.do("SUBSCRIBE", "news")
		other.expect(fmt.Sprintf(`["news" :%d]`, i+1), "PUBSUB", "NUMSUB", "news")
		sub.do("PSUBSCRIBE", "n*")
		other.expect(fmt.Sprint(":", 2*i+2), "PUBLISH", "news", "x")
		other.expect(":1", "PUBSUB", "NUMPAT")
	}
	dial(t, addrs[0], "secret").do("EVAL", `redis.call('set', 'n', redis.call('publish', 'news', 'x'))`, "0")
	for _, addr := range addrs {
		dial(t, addr, "secret").expect(`"6"`, "GET", "n")
	}
}
