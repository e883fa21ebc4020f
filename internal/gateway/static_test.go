package gateway

import (
	"bufio"
	"fmt"
	"io"
	"mime"
	"mime/multipart"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/holdfast/holdfast/internal/gateway/static/statictest"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// publish deploys a static site of shop/web and adds its replica, as the agent does when the files are there.
func (r *rig) publish(dir string, release int, files map[string]string) *replica {
	r.t.Helper()
	digest := fmt.Sprintf("%064d", release)
	statictest.Write(r.t, filepath.Join(dir, digest), files)
	r.deploy(release, holdfast.Spec{
		Mode: holdfast.Global, Image: "holdfast.local/shop/web@sha256:" + digest,
		Static: &holdfast.Static{Index: []string{"index.html"}, Precompressed: true}, Routes: []holdfast.Route{{Port: 80}},
	})
	n := replicaNumber.Add(1)
	rep := &replica{rig: r, id: fmt.Sprintf("shop-web-%d", n), stop: func() {}}
	r.update(func(_ *store.Snapshot, tx *store.Tx) {
		tx.Put(&holdfast.Replica{
			ID: rep.id, App: "shop", Service: "web", Release: release, Slot: int(n), Node: "n1", Desired: holdfast.Run,
		})
		tx.Put(&holdfast.Status{ID: rep.id, Node: "n1", State: holdfast.Running, Ready: true})
	})
	r.routed(rep.id, true)
	return rep
}

// onSites runs test on every data path, with a gateway that has the site files.
func onSites(t *testing.T, files map[string]string, test func(t *testing.T, r *rig, dir string)) {
	onEach(t, func(t *testing.T, engine func(*Config)) {
		dir := t.TempDir()
		r := newRig(t, func(c *Config) { engine(c); c.Sites = dir })
		r.publish(dir, 1, files)
		test(t, r, dir)
	})
}

// large returns content too large for the memory cache. Each byte depends on its offset.
func large(size int) string {
	b := make([]byte, size)
	for i := range b {
		b[i] = byte(i>>13 ^ i)
	}
	return string(b)
}

func askSite(t *testing.T, r *rig, method, path string, header ...string) (*http.Response, string) {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), method, "http://"+r.addr+path, nil)
	if err != nil {
		t.Fatal(err)
	}
	for i := 0; i < len(header); i += 2 {
		req.Header.Set(header[i], header[i+1])
	}
	resp, err := r.client().Do(req)
	return resp, read(t, resp, err)
}

func TestStaticSiteIsServed(t *testing.T) {
	big := large(3<<20 + 17)
	files := map[string]string{"index.html": "home", "app.js": "let x", "app.js.br": "br", "medium.txt": large(30_000), "big.bin": big}
	onSites(t, files, func(t *testing.T, r *rig, _ string) {
		for _, c := range []struct {
			method, path string
			header       []string
			status       int
			body         string
		}{
			{"GET", "/", nil, 200, "home"},
			{"GET", "/?x=y", nil, 200, "home"},
			{"GET", "/app.js", []string{"Accept-Encoding", "gzip, br"}, 200, "br"},
			{"GET", "/medium.txt", nil, 200, files["medium.txt"]},
			{"GET", "/big.bin", nil, 200, big},
			{"GET", "/big.bin", []string{"Range", "bytes=2000000-2999999"}, 206, big[2_000_000:3_000_000]},
			{"GET", "/medium.txt", []string{"Range", "bytes=-5"}, 206, files["medium.txt"][29_995:]},
			{"GET", "/big.bin", []string{"If-None-Match", statictest.ETag(big)}, 304, ""},
			{"GET", "/index.html", []string{"If-Modified-Since", statictest.Modified.Format(http.TimeFormat)}, 304, ""},
			{"HEAD", "/big.bin", nil, 200, ""},
			{"GET", "/none", nil, 404, "no such file\n"},
			{"POST", "/", nil, 405, "a static site supports only GET and HEAD\n"},
			{"GET", "/big.bin", []string{"Range", "bytes=99999999-"}, 416, "range not satisfiable\n"},
		} {
			resp, body := askSite(t, r, c.method, c.path, c.header...)
			if resp.StatusCode != c.status || body != c.body {
				t.Errorf("%s %s %v: %d with %d bytes, want %d with %d", c.method, c.path, c.header, resp.StatusCode, len(body), c.status, len(c.body))
			}
			if resp.Header.Get("Date") == "" {
				t.Errorf("%s %s: no Date", c.method, c.path)
			}
			if want := fmt.Sprint(len(c.body)); c.method == "GET" && c.status != 304 && resp.Header.Get("Content-Length") != want {
				t.Errorf("%s: Content-Length %s, want %s", c.path, resp.Header.Get("Content-Length"), want)
			}
		}
		if resp, _ := askSite(t, r, "HEAD", "/big.bin"); resp.ContentLength != int64(len(big)) {
			t.Errorf("HEAD: Content-Length %d", resp.ContentLength)
		}
	})
}

func TestStaticSiteSendsSeveralRanges(t *testing.T) {
	big := large(1 << 20)
	onSites(t, map[string]string{"big.bin": big}, func(t *testing.T, r *rig, _ string) {
		resp, body := askSite(t, r, "GET", "/big.bin", "Range", "bytes=0-9,500000-799999,-1")
		_, params, err := mime.ParseMediaType(resp.Header.Get("Content-Type"))
		if err != nil || resp.StatusCode != 206 {
			t.Fatalf("%d %v %v", resp.StatusCode, resp.Header, err)
		}
		parts := multipart.NewReader(strings.NewReader(body), params["boundary"])
		for _, want := range []string{big[:10], big[500_000:800_000], big[len(big)-1:]} {
			p, err := parts.NextPart()
			if err != nil {
				t.Fatal(err)
			}
			if got, err := io.ReadAll(p); err != nil || string(got) != want {
				t.Errorf("part %s: %d bytes, want %d; %v", p.Header.Get("Content-Range"), len(got), len(want), err)
			}
		}
	})
}

// TestStaticRequestsArePipelined sends small, large and unknown ones in one go, the last with a body.
func TestStaticRequestsArePipelined(t *testing.T) {
	big := large(300_000)
	onSites(t, map[string]string{"index.html": "home", "big.bin": big}, func(t *testing.T, r *rig, _ string) {
		get := func(path string) string { return "GET " + path + " HTTP/1.1\r\nHost: a\r\n\r\n" }
		_, in := r.raw(get("/") + get("/big.bin") + get("/none") + get("/big.bin") + get("/") +
			"GET / HTTP/1.1\r\nHost: a\r\nContent-Length: 3\r\n\r\nabc")
		for i, want := range []string{"home", big, "no such file\n", big, "home", "home"} {
			resp, err := http.ReadResponse(in, nil)
			if err != nil {
				t.Fatalf("answer %d: %v", i, err)
			}
			if body, err := io.ReadAll(resp.Body); err != nil || string(body) != want {
				t.Fatalf("answer %d: %d with %d bytes, %v", i, resp.StatusCode, len(body), err)
			}
		}
	})
}

// TestStaticRolloutKeepsDownloads replaces a release while a slow client downloads one of its
// files.
func TestStaticRolloutKeepsDownloads(t *testing.T) {
	big := large(24 << 20) // more than sockets hold
	onEach(t, func(t *testing.T, engine func(*Config)) {
		dir := t.TempDir()
		r := newRig(t, func(c *Config) { engine(c); c.Sites = dir })
		old := r.publish(dir, 1, map[string]string{"index.html": "one", "big.bin": big})
		_, in := r.raw("GET /big.bin HTTP/1.1\r\nHost: a\r\n\r\n")
		first, err := in.Peek(1)
		if err != nil {
			t.Fatal(err)
		}
		r.publish(dir, 2, map[string]string{"index.html": "two"})
		if _, body := r.get(r.client(), "/"); body != "two" {
			t.Errorf("got %q while both releases are ready", body)
		}
		old.drain()
		r.eventually("the download counts", func() bool { return old.record() == 1 })
		if err := os.RemoveAll(filepath.Join(dir, fmt.Sprintf("%064d", 1))); err != nil { // a file that is being sent stays open
			t.Fatal(err)
		}
		resp, err := http.ReadResponse(in, nil)
		if err != nil {
			t.Fatalf("after %q: %v", first, err)
		}
		if body, err := io.ReadAll(resp.Body); err != nil || string(body) != big {
			t.Errorf("got %d bytes, %v", len(body), err)
		}
		old.drained()
		old.status(holdfast.Stopped, false)
		old.remove()
	})
}

func TestStaticRequestIsHeldUntilTheFilesAreThere(t *testing.T) {
	onSites(t, map[string]string{"index.html": "one"}, func(t *testing.T, r *rig, dir string) {
		for id := range r.store.Snapshot().Replicas.All("") {
			(&replica{rig: r, id: id}).status(holdfast.Running, false)
			r.routed(id, false)
		}
		_, in := r.raw("GET / HTTP/1.1\r\nHost: a\r\nIf-None-Match: \"x\"\r\n\r\n")
		backend := r.gw.set.View().Backends[0]
		r.eventually("held", func() bool { return backend.Waiting() == 1 })
		r.publish(dir, 2, map[string]string{"index.html": "two"})
		resp, err := http.ReadResponse(in, nil)
		if err != nil {
			t.Fatal(err)
		}
		if body, err := io.ReadAll(resp.Body); err != nil || string(body) != "two" {
			t.Errorf("got %d %q, %v", resp.StatusCode, body, err)
		}
	})
}

func TestStaticFileThatCannotBeReadIs500(t *testing.T) {
	onSites(t, map[string]string{"index.html": "home", "a.txt": "a"}, func(t *testing.T, r *rig, dir string) {
		at := filepath.Join(dir, fmt.Sprintf("%064d", 1), holdfast.SiteFiles, "a.txt")
		if err := os.Remove(at); err != nil {
			t.Fatal(err)
		}
		if err := os.Symlink("/etc/passwd", at); err != nil {
			t.Fatal(err)
		}
		if status, body := r.get(r.client(), "/a.txt"); status != 500 || strings.Contains(body, "root:") {
			t.Errorf("got %d %q", status, body)
		}
		if status, body := r.get(r.client(), "/"); status != 200 || body != "home" {
			t.Errorf("got %d %q", status, body)
		}
	})
}

// TestStaticResponsesDoNotAllocate counts the whole process; the client allocates nothing either.
func TestStaticResponsesDoNotAllocate(t *testing.T) {
	dir := t.TempDir()
	r := newRig(t, func(c *Config) { c.Engine, c.Loops, c.Sites = "loops", 1, dir })
	files := map[string]string{"small.txt": large(1000), "big.bin": large(100_000)}
	r.publish(dir, 1, files)
	for name, content := range files {
		c, _ := r.raw("")
		request := []byte("GET /" + name + " HTTP/1.1\r\nHost: a.test\r\nAccept-Encoding: gzip\r\n\r\n")
		head := headOf(t, c, request, len(content))
		buf := make([]byte, 1<<20)
		exchange := func() {
			if _, err := c.Write(request); err != nil {
				t.Fatal(err)
			}
			if _, err := io.ReadFull(c, buf[:head+len(content)]); err != nil {
				t.Fatal(err)
			}
		}
		for range 100 {
			exchange()
		}
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		const n = 1000
		for range n {
			exchange()
		}
		runtime.ReadMemStats(&after)
		if got := float64(after.Mallocs-before.Mallocs) / n; got > 0.2 { // the rig's own goroutines allocate now and then
			t.Errorf("%s: %.2f allocations per request", name, got)
		}
	}
}

// headOf returns the length of the response head for a request.
func headOf(t *testing.T, c net.Conn, request []byte, body int) int {
	t.Helper()
	if _, err := c.Write(request); err != nil {
		t.Fatal(err)
	}
	in, n := bufio.NewReader(c), 0
	for line := ""; line != "\r\n"; {
		var err error
		if line, err = in.ReadString('\n'); err != nil {
			t.Fatal(err)
		}
		n += len(line)
	}
	if _, err := io.CopyN(io.Discard, in, int64(body)); err != nil || in.Buffered() > 0 {
		t.Fatalf("read body: %v", err)
	}
	return n
}
