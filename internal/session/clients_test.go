package session

import (
	"crypto/sha256"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	goredis "github.com/redis/go-redis/v9"

	"github.com/holdfast/holdfast/test/npmtest"
	"github.com/holdfast/holdfast/test/testenv"
)

// Programs that run the commands of common session middlewares through other languages' client
// libraries. Each takes host, port and password, and prints its replies.
const pythonSession = `
import sys, redis
from redis.lock import Lock
host, port, password = sys.argv[1:4]
r = redis.Redis(host=host, port=int(port), password=password or None, db=3)
r.flushdb()
print(r.ping(), r.set("sess:1", b"\x80\x04data", ex=86400), r.get("sess:1"), r.ttl("sess:1") > 86000)
print(r.set("sess:1", b"other", nx=True), r.expire("sess:1", 60), r.exists("sess:1"), r.persist("sess:1"), r.ttl("sess:1"))
with r.pipeline() as p:
    print(p.mset({"a": 1, "b": 2}).expire("a", 100).incr("b").execute())
print(r.hset("h", mapping={"x": "1", "y": "2"}), sorted(r.hgetall("h").items()), r.hincrby("h", "x", 4))
print(r.zadd("z", {"one": 1, "two": 2.5}), r.zrangebyscore("z", 0, 3, withscores=True))
print(r.xadd("s", {"f": "v"}, id="1-1"), r.xread({"s": "0"}), r.xrange("s"))
print(sorted(r.scan_iter(match="*", count=2)))
lock = Lock(r, "lock", timeout=30)
print(lock.acquire(), lock.owned(), lock.extend(10), lock.reacquire(), lock.release(), r.get("lock"))
def twice(p):
    n = int(p.get("b"))
    p.multi()
    p.set("b", n * 2)
print(r.transaction(twice, "b"), r.get("b"))
p = r.pubsub()
p.subscribe("news")
p.psubscribe("n*")
print([p.get_message(timeout=30)["type"] for _ in range(2)])
print(r.publish("news", "hello"), sorted(str(p.get_message(timeout=30)["data"]) for _ in range(2)))
try:
    r.execute_command("NOSUCH", "x")
except redis.ResponseError as e:
    print("error", str(e)[:30])
`

const phpSession = `<?php
[$_, $host, $port, $password] = $argv;
$r = new Redis();
$r->connect($host, (int)$port);
if ($password !== '') $r->auth($password);
$r->select(4);
$r->flushDB();
var_dump($r->ping(), $r->setex('PHPREDIS_SESSION:1', 1440, 'a|i:1;'), $r->get('PHPREDIS_SESSION:1'), $r->exists('PHPREDIS_SESSION:1'));
var_dump($r->set('k_LOCK', 'host|1', ['nx', 'px' => 30000]), $r->set('k_LOCK', 'host|2', ['nx', 'px' => 30000]));
$release = 'if redis.call("get",KEYS[1]) == ARGV[1] then return redis.call("del",KEYS[1]) else return 0 end';
var_dump($r->evalSha(sha1($release), ['k_LOCK', 'host|1'], 1), $r->eval($release, ['k_LOCK', 'host|1'], 1), $r->evalSha(sha1($release), ['k_LOCK', 'x'], 1));
var_dump($r->hMSet('h', ['a' => '1', 'b' => '2']), $r->hGetAll('h'), $r->expire('h', 10), $r->del('h'));
var_dump($r->multi()->set('x', '1')->incr('x')->get('x')->exec());
session_start(['save_handler' => 'redis', 'save_path' => "tcp://$host:$port?prefix=S:" . ($password !== '' ? "&auth=$password" : ''), 'use_cookies' => 0]);
session_id();
$_SESSION['cart'] = ['apple' => 2];
$id = session_id();
session_write_close();
$_SESSION = [];
session_id($id);
session_start(['use_cookies' => 0]);
var_dump($_SESSION);
session_destroy();
`

// modules returns the directory of the Node.js packages listed in testdata/node. They are
// downloaded once and cached by the lock file's digest.
func modules(t *testing.T) string {
	t.Helper()
	lock, err := os.ReadFile("testdata/node/package-lock.json")
	if err != nil {
		t.Fatal(err)
	}
	cache, err := os.UserCacheDir()
	if err != nil {
		t.Fatal(err)
	}
	dir := filepath.Join(cache, "holdfast-test", fmt.Sprintf("node-%x", sha256.Sum256(lock)))
	installed := filepath.Join(dir, "node_modules")
	if _, err := os.Stat(installed); err == nil {
		return installed
	}
	making, err := os.MkdirTemp("", "node")
	if err != nil {
		t.Fatal(err)
	}
	defer os.RemoveAll(making)
	if err := os.CopyFS(making, os.DirFS("testdata/node")); err != nil {
		t.Fatal(err)
	}
	npmtest.OnPath(t)
	cmd := exec.Command("npm", "ci", "--ignore-scripts", "--no-audit", "--no-fund")
	cmd.Dir = making
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("npm ci: %v\n%s", err, out)
	}
	err = os.MkdirAll(dir, 0o755)
	if err == nil {
		err = os.CopyFS(installed, os.DirFS(filepath.Join(making, "node_modules")))
	}
	if err != nil {
		os.RemoveAll(dir)
		t.Fatal(err)
	}
	return installed
}

// user runs a client against the store at an address and returns its output.
type user func(t *testing.T, addr, password string) (said string, err error)

// program returns a user that runs a command with host, port and password appended.
func program(name string, args ...string) user {
	return func(t *testing.T, addr, password string) (string, error) {
		path := testenv.Program(t, name)
		host, port, err := net.SplitHostPort(addr)
		if err != nil {
			t.Fatal(err)
		}
		cmd := exec.Command(path, append(args[:len(args):len(args)], host, port, password)...)
		if cmd.Env = os.Environ(); name == "node" {
			cmd.Env = append(cmd.Env, "NODE_PATH="+modules(t))
		}
		out, err := cmd.CombinedOutput()
		return string(out), err
	}
}

// Standard client libraries get the same replies as from Redis.
func TestClientLibraries(t *testing.T) {
	for name, use := range map[string]user{
		"redis-py":                     program("/usr/bin/python3", "-c", pythonSession),
		"phpredis":                     program("php", "-r", strings.TrimPrefix(phpSession, "<?php\n"), "--"),
		"node-redis and connect-redis": program("node", "testdata/node/node-redis.js"),
		"ioredis":                      program("node", "testdata/node/ioredis.js"),
		"go-redis":                     goSession,
	} {
		t.Run(name, func(t *testing.T) {
			var said []string
			for _, at := range []struct{ addr, password string }{{serve(t, nil), "secret"}, {redis(t), ""}} {
				out, err := use(t, at.addr, at.password)
				if err != nil {
					t.Fatalf("%s: %v\n%s", at.addr, err, out)
				}
				said = append(said, out)
			}
			if said[0] != said[1] || len(said[0]) < 100 {
				t.Errorf("with ours:\n%s\nwith Redis:\n%s", said[0], said[1])
			}
		})
	}
}

const pythonEarly = `
import sys, redis
print(redis.Redis(host=sys.argv[1], port=int(sys.argv[2]), password=sys.argv[3]).set("k", "v"))
`

const nodeEarly = `
const [host, port, password] = process.argv.slice(1);
const client = require("redis").createClient({ socket: { host, port }, password });
client.connect().then(() => client.set("k", "v")).then(console.log).then(() => client.close());
`

const ioredisEarly = `
const [host, port, password] = process.argv.slice(1);
const client = new (require("ioredis"))({ host, port, password });
client.set("k", "v").then(console.log).then(() => client.quit());
`

func goEarly(t *testing.T, addr, password string) (string, error) {
	client := goredis.NewClient(&goredis.Options{Addr: addr, Password: password})
	defer client.Close()
	return client.Set(t.Context(), "k", "v", 0).Result()
}

// A client that sends AUTH or HELLO before its service is open waits and gets no error.
func TestClientsWaitForServiceToOpen(t *testing.T) {
	for name, use := range map[string]user{
		"redis-py":   program("/usr/bin/python3", "-c", pythonEarly),
		"node-redis": program("node", "-e", nodeEarly),
		"ioredis":    program("node", "-e", ioredisEarly),
		"go-redis":   goEarly,
	} {
		t.Run(name, func(t *testing.T) {
			came := make(chan struct{}, 1)
			s, addr := expecting(t, came)
			go func() {
				<-came
				if err := s.Open(Service{Name: "app", Passwords: []string{"secret"}}, nil); err != nil {
					t.Error(err)
				}
			}()
			if said, err := use(t, addr, "secret"); err != nil || !strings.Contains(said, "OK") && !strings.Contains(said, "True") {
				t.Errorf("%q, %v", said, err)
			}
			if err := s.Open(Service{Name: "app", Passwords: []string{"secret"}}, nil); err == nil {
				t.Error("it did not come early")
			}
		})
	}
}

// expecting returns a server that expects clients with the password "secret", and its address. It
// reports their arrival through came.
func expecting(t *testing.T, came chan<- struct{}) (*Server, string) {
	log := slog.New(slog.NewTextHandler(writer(func() {
		select {
		case came <- struct{}{}:
		default:
		}
	}), &slog.HandlerOptions{Level: slog.LevelDebug}))
	s, err := New(Config{Loops: 1, Log: log})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(s.Close)
	s.Expect(slices.Values([]string{"secret"}))
	at, err := s.Listen(t.Context(), "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	return s, at.String()
}

type writer func()

func (w writer) Write(p []byte) (int, error) { w(); return len(p), nil }

// After a timeout the client is told to retry, which works on the same connection. Unknown
// passwords fail immediately.
func TestServiceOpenTimeout(t *testing.T) {
	s, addr := expecting(t, nil)
	early, stranger := dial(t, addr, ""), dial(t, addr, "")
	early.send("HELLO", "3", "AUTH", "default", "secret")
	early.send("PING")
	if got := stranger.do("AUTH", "other"); !strings.HasPrefix(got, "WRONGPASS") {
		t.Error(got)
	}
	if got := early.reply(); !strings.HasPrefix(got, "LOADING") {
		t.Error(got)
	}
	if got := early.reply(); !strings.HasPrefix(got, "NOAUTH") {
		t.Error(got)
	}
	if err := s.Open(Service{Name: "app", Passwords: []string{"secret"}}, nil); err != nil {
		t.Fatal(err)
	}
	early.expect("OK", "AUTH", "secret")
}
