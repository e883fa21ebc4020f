package e2e

import (
	"bytes"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"mime/multipart"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/coder/websocket"

	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/hub"
	"github.com/holdfast/holdfast/test/netlab"
)

var firstStarts = flag.Int("starts", 2, "how often TestAnOrdinaryAppWorksTheFirstTime starts its apps from nothing; `make run SUITE=starts` does 20 times")

// hubImages builds images of package hub in the CLI's cache, and returns a file to import.
func hubImages(t *testing.T, save func(ctx context.Context, cache, dir string) (string, error)) string {
	t.Helper()
	saved, err := save(t.Context(), imageCache(t), t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	return saved
}

// imageCache returns the directory in which the CLI caches built images.
func imageCache(t *testing.T) string {
	t.Helper()
	cache, err := os.UserCacheDir()
	if err != nil {
		t.Fatal(err)
	}
	return filepath.Join(cache, "holdfast")
}

// postcards is a copy of examples/postcards.
type postcards struct{ app }

// ordinary returns the postcards app, not yet started, on a node with the Docker Hub stand-ins and
// one external DNS name.
func ordinary(t *testing.T) postcards {
	t.Helper()
	n := netlab.New(t, "one")
	n.Inside = true
	outside(t, n, "127.0.0.53", "192.0.2.1")
	n.StartAgent()
	a := postcards{app{n, t.TempDir()}}
	if err := os.CopyFS(a.dir, os.DirFS(filepath.Join(repository(t), "examples/postcards"))); err != nil {
		t.Fatal(err)
	}
	a.run("image", "import", hubImages(t, hub.Save))
	return a
}

// blog has a database whose health check passes while its entrypoint is still initializing it, and
// a service that needs to connect to it once.
const blog = `name: blog
services:
  store:
    image: mariadb:10.11
    environment: {MARIADB_RANDOM_ROOT_PASSWORD: "yes", MARIADB_DATABASE: blog, MARIADB_USER: writer, MARIADB_PASSWORD: ink}
    volumes: [posts:/var/lib/mysql]
    healthcheck: {test: [CMD, mysqladmin, ping], interval: 10s, timeout: 5s, retries: 5}
  tables:
    image: mariadb:10.11
    entrypoint: [mariadb, --host=store, --user=writer, --password=ink, blog, --execute, CREATE TABLE posts (text text)]
    restart: "no"
    depends_on: {store: {condition: service_healthy}}
volumes: {posts: {}}
`

func TestAnOrdinaryAppWorksTheFirstTime(t *testing.T) {
	variantOf(t, TestTypicalAppLifecycle)
	t.Parallel()
	a := ordinary(t)
	other := app{a.Node, t.TempDir()}
	other.write(blog)
	for range *firstStarts {
		r := a.Try(a.dir, "up")
		if r.Code != 0 || !strings.Contains(r.Out, "http://localhost:18024") || strings.Contains(r.Err, "fail") {
			t.Fatalf("the first up ended with %d:\n%s%s", r.Code, r.Out, r.Err)
		}
		a.wantStartedOnce("proxy", "web", "worker", "live", "cleaner", "db", "redis")
		a.wantCompleted("migrate")
		a.send("Hello from the pier")
		other.run("up")
		other.wantStartedOnce("store")
		other.wantCompleted("tables")
		for _, down := range []app{a.app, other} {
			down.run("down", "--volumes")
		}
		a.wantOnly()
	}
}

// wantStartedOnce fails the test unless each service is running and none of its replicas ever
// exited.
func (a app) wantStartedOnce(services ...string) {
	a.T.Helper()
	for _, s := range services {
		if all := a.replicas(s, true); len(all) != 1 || !all[0].Status.Ready {
			a.T.Errorf("replicas of %s: %+v", s, all)
		}
	}
}

// wantCompleted fails the test unless a service ran exactly once and succeeded.
func (a app) wantCompleted(service string) {
	a.T.Helper()
	if all := a.replicas(service, true); len(all) != 1 || all[0].Status.State != holdfast.Stopped || all[0].Status.ExitCode != 0 {
		a.T.Errorf("runs of %s: %+v", service, all)
	}
}

// send posts a card with a picture of its text, and waits until it is stamped and the browsers are
// notified.
func (a postcards) send(text string) {
	a.T.Helper()
	client := a.Client()
	defer client.CloseIdleConnections()
	browser, _, err := websocket.Dial(a.T.Context(), "ws://127.0.0.1:18024/live", &websocket.DialOptions{HTTPClient: &http.Client{Transport: client.Transport}})
	if err != nil {
		a.T.Fatalf("follow the cards: %v", err)
	}
	defer browser.CloseNow()
	a.nextMessage(browser) // confirms the subscription
	var form bytes.Buffer
	w := multipart.NewWriter(&form)
	w.WriteField("text", text)
	part, _ := w.CreateFormFile("picture", "me")
	fmt.Fprint(part, "a picture of "+text)
	w.Close()
	resp, err := client.Post("http://127.0.0.1:18024/cards", w.FormDataContentType(), &form)
	if err != nil {
		a.T.Fatal(err)
	}
	defer resp.Body.Close()
	var card struct{ ID string }
	if err := json.NewDecoder(resp.Body).Decode(&card); err != nil || resp.StatusCode != http.StatusCreated {
		a.T.Fatalf("the card was answered with %s, %v", resp.Status, err)
	}
	if told := a.nextMessage(browser); told != card.ID {
		a.T.Errorf("browsers are told of %q, want %s", told, card.ID)
	}
	a.wantCard(text)
}

// nextMessage returns the next message to a browser.
func (a postcards) nextMessage(browser *websocket.Conn) string {
	a.T.Helper()
	ctx, cancel := context.WithTimeout(a.T.Context(), time.Minute)
	defer cancel()
	_, text, err := browser.Read(ctx)
	if err != nil {
		a.T.Fatalf("browsers are told nothing: %v", err)
	}
	return string(text)
}

// page is the app's response.
type page struct {
	Greeting string
	Cards    []struct{ ID, Text, Stamp string }
}

func (a postcards) page() (p page) {
	a.T.Helper()
	if err := json.Unmarshal([]byte(a.mustGet(":18024/cards")), &p); err != nil {
		a.T.Fatal(err)
	}
	return p
}

// wantCard fails the test unless the newest card has that text, a stamp and its picture.
func (a postcards) wantCard(text string) {
	a.T.Helper()
	cards := a.page().Cards
	if len(cards) == 0 || cards[0].Text != text || cards[0].Stamp == "" {
		a.T.Fatalf("the cards are %+v, want %q first", cards, text)
	}
	if got := a.mustGet(":18024/pictures/" + cards[0].ID); got != "a picture of "+text {
		a.T.Errorf("the picture of %q is %q", text, got)
	}
}

// change replaces text in one of the app's files.
func (a postcards) change(file, from, to string) {
	a.T.Helper()
	path := filepath.Join(a.dir, file)
	old, err := os.ReadFile(path)
	if err == nil && !strings.Contains(string(old), from) {
		err = fmt.Errorf("%s has no %q", file, from)
	}
	if err == nil {
		err = os.WriteFile(path, []byte(strings.Replace(string(old), from, to, 1)), 0o644)
	}
	if err != nil {
		a.T.Fatal(err)
	}
}

// postcardsRate is in requests per second. Each request forks a PostgreSQL process.
const postcardsRate = 10

// Typical operations in an app's first weeks.
func TestTypicalAppLifecycle(t *testing.T) {
	t.Parallel()
	a := ordinary(t)
	a.run("up")
	a.send("The first")

	for name, want := range map[string]string{"db": a.service("db").VIPs["back"].String(), "outside.example": "192.0.2.1"} {
		if got := a.run("exec", "-T", "web", "getent", "hosts", name); !strings.HasPrefix(got, want+" ") {
			t.Errorf("web finds %s at %q, want %s", name, got, want)
		}
	}
	a.Output("curl", "--fail", "--silent", "--interface", "127.0.0.7", "http://127.0.0.1:18024/cards")
	if logs := a.run("logs", "proxy"); !strings.Contains(logs, "| 127.0.0.7 - ") {
		t.Errorf("nginx does not know who asked:\n%s", logs)
	}
	if ps := a.run("ps", "migrate"); !strings.Contains(ps, "completed") {
		t.Errorf("ps of the migration:\n%s", ps)
	}

	for _, service := range []string{"web", "db", "proxy"} {
		a.run("restart", service)
		a.send("After a restart of " + service)
	}

	a.change(".env", "Wish you were here", "Back soon")
	a.underLoad(postcardsRate, ":18024/cards", func() { a.run("up") })
	if got := a.page().Greeting; got != "Back soon" {
		t.Errorf("after the update it greets with %q", got)
	}

	a.change(".env", "Back soon", "Never seen")
	broken := filepath.Join(a.dir, "app/migrations/2-broken.sql")
	if err := os.WriteFile(broken, []byte("ALTER TABLE letters ADD COLUMN sealed boolean;\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	before := a.ready("web")
	a.underLoad(postcardsRate, ":18024/cards", func() {
		r := a.Try(a.dir, "up")
		if r.Code != 6 || !strings.Contains(r.Err, `relation "letters" does not exist`) {
			t.Errorf("up with a migration that fails ended with %d:\n%s%s", r.Code, r.Out, r.Err)
		}
	})
	if after := a.ready("web"); len(after) != 1 || !sameReplica(before[0], after[0]) {
		t.Errorf("the migration failed, and web changed from %+v to %+v", before, after)
	}
	if err := os.Remove(broken); err != nil {
		t.Fatal(err)
	}
	a.run("up")
	if got := a.page().Greeting; got != "Never seen" {
		t.Errorf("after the mended migration it greets with %q", got)
	}
	if logs := a.run("logs", "migrate"); strings.Count(logs, "applied") != 1 {
		t.Errorf("the migrations say:\n%s", logs)
	}

	a.send("The last")
	a.run("down")
	a.run("up")
	a.wantCard("The last")
	a.run("down", "--volumes")
	a.wantOnly()
}
