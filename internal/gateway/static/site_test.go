package static

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/gateway/static/statictest"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func unpacked(t testing.TB, files map[string]string) string {
	dir := t.TempDir()
	statictest.Write(t, dir, files)
	return dir
}

var folder = map[string]string{
	"index.html": "<h1>home</h1>", "docs/index.html": "docs", "docs/a b.txt": "0123456789", "app.js": "let x = 1;", "app.js.gz": "gz",
	"app.js.br": "br", "app.js.zst": "zs", "404.html": "gone", "assets/x.4f2a.css": "a{}", ".env": "SECRET", "docs/.git/config": "x",
	".well-known/security.txt": "mail us", "empty.txt": "", "ü.txt": "u",
}

func open(t testing.TB, spec holdfast.Static) *Site {
	t.Helper()
	if spec.Index == nil {
		spec.Index = []string{"index.html"}
	}
	s, err := Open(unpacked(t, folder), spec, NewCache())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(s.Close)
	return s
}

// body reads a response's body.
func body(t testing.TB, a Response) string {
	t.Helper()
	r, err := a.Body()
	if err != nil {
		t.Fatal(err)
	}
	data, err := io.ReadAll(r)
	if err != nil {
		t.Fatal(err)
	}
	if !a.Head && int64(len(data)) != a.Length {
		t.Errorf("the body has %d bytes, Length is %d", len(data), a.Length)
	}
	return string(data)
}

func field(a Response, name string) string {
	var all []string
	for f := range a.Fields {
		if f.Name == name {
			all = append(all, f.Value)
		}
	}
	return strings.Join(all, "|")
}

func TestRespond(t *testing.T) {
	spec := holdfast.Static{NotFound: "404.html", Precompressed: true, Cache: []holdfast.SiteCache{
		{Glob: "assets/**", Immutable: true}, {Glob: "*.html"}, {Glob: "*.txt", MaxAge: holdfast.Duration(time.Minute)},
	}}
	s := open(t, spec)
	old, same := "Wed, 04 Nov 2026 10:20:30 GMT", "Thu, 05 Nov 2026 10:20:30 GMT"
	ten := statictest.ETag("0123456789")
	for _, c := range []struct {
		name   string
		r      Request
		status int
		body   string
		fields string // "Name: value" each, separated by "; "
	}{
		{"index of the root", Request{Path: "/"}, 200, "<h1>home</h1>", "Content-Type: text/html; charset=utf-8, Cache-Control: no-cache"},
		{"index of a directory", Request{Path: "/docs/"}, 200, "docs", ""},
		{"directory without its slash", Request{Path: "/docs", Query: "a=b"}, 301, "this is a directory\n", "Location: ./docs/?a=b"},
		{"directory without an index", Request{Path: "/assets/"}, 404, "gone", ""},
		{"encoded name", Request{Path: "/docs/a%20b.txt"}, 200, "0123456789", "Cache-Control: public, max-age=60, Etag: " + ten},
		{"UTF-8 name", Request{Path: "/%C3%BC.txt"}, 200, "u", ""},
		{"immutable", Request{Path: "/assets/x.4f2a.css"}, 200, "a{}", "Cache-Control: public, max-age=31536000, immutable"},
		{"empty file", Request{Path: "/empty.txt"}, 200, "", "Content-Length: 0"},
		{"page of 404", Request{Path: "/nope", IfNoneMatch: "*"}, 404, "gone", "Content-Type: text/html; charset=utf-8, Etag: , Cache-Control: "},
		{"HEAD", Request{Method: "HEAD", Path: "/docs/a%20b.txt"}, 200, "", "Content-Length: 10, Accept-Ranges: bytes"},
		{"POST", Request{Method: "POST", Path: "/"}, 405, "a static site supports only GET and HEAD\n", "Allow: GET, HEAD"},

		{"dotfile", Request{Path: "/.env"}, 404, "gone", ""},
		{"encoded dotfile", Request{Path: "/%2eenv"}, 404, "gone", ""},
		{"file in a dot directory", Request{Path: "/docs/.git/config"}, 404, "gone", ""},
		{"well-known", Request{Path: "/.well-known/security.txt"}, 200, "mail us", ""},
		{"out of the site", Request{Path: "/../../../../etc/passwd"}, 404, "gone", ""},
		{"out of the site, encoded", Request{Path: "/docs/..%2f..%2f..%2fsite.json"}, 404, "gone", ""},
		{"encoded twice", Request{Path: "/%252e%252e/site.json"}, 404, "gone", ""},
		{"NUL", Request{Path: "/index.html%00.txt"}, 404, "gone", ""},
		{"backslash", Request{Path: "/..\\site.json"}, 404, "gone", ""},
		{"bad encoding", Request{Path: "/%zz"}, 404, "gone", ""},

		{"not changed by tag", Request{Path: "/docs/a%20b.txt", IfNoneMatch: `"x", ` + ten}, 304, "", "Etag: " + ten + ", Content-Length: "},
		{"not changed by weak tag", Request{Path: "/docs/a%20b.txt", IfNoneMatch: "W/" + ten}, 304, "", ""},
		{"changed by tag, time does not count", Request{Path: "/docs/a%20b.txt", IfNoneMatch: `"x"`, IfModifiedSince: same}, 200, "0123456789", ""},
		{"not changed by time", Request{Path: "/docs/a%20b.txt", IfModifiedSince: same}, 304, "", ""},
		{"changed by time", Request{Path: "/docs/a%20b.txt", IfModifiedSince: old}, 200, "0123456789", "Last-Modified: " + same},
		{"no time", Request{Path: "/docs/a%20b.txt", IfModifiedSince: "yesterday"}, 200, "0123456789", ""},
		{"If-Match", Request{Path: "/docs/a%20b.txt", IfMatch: ten}, 200, "0123456789", ""},
		{"If-Match of another", Request{Path: "/docs/a%20b.txt", IfMatch: `"x"`}, 412, "the file has changed\n", ""},
		{"If-Match is strong", Request{Path: "/docs/a%20b.txt", IfMatch: "W/" + ten}, 412, "the file has changed\n", ""},
		{"If-Unmodified-Since", Request{Path: "/docs/a%20b.txt", IfUnmodifiedSince: old}, 412, "the file has changed\n", ""},

		{"range", Request{Path: "/docs/a%20b.txt", Range: "bytes=2-4"}, 206, "234", "Content-Range: bytes 2-4/10, Content-Length: 3"},
		{"open range", Request{Path: "/docs/a%20b.txt", Range: "bytes=7-"}, 206, "789", "Content-Range: bytes 7-9/10"},
		{"last bytes", Request{Path: "/docs/a%20b.txt", Range: "bytes=-3"}, 206, "789", ""},
		{"more last bytes than there are", Request{Path: "/docs/a%20b.txt", Range: "bytes=-99"}, 206, "0123456789", ""},
		{"range past the end", Request{Path: "/docs/a%20b.txt", Range: "bytes=8-99"}, 206, "89", "Content-Range: bytes 8-9/10"},
		{"range after the end", Request{Path: "/docs/a%20b.txt", Range: "bytes=10-"}, 416, "range not satisfiable\n", "Content-Range: bytes */10"},
		{"no last bytes", Request{Path: "/docs/a%20b.txt", Range: "bytes=-0"}, 416, "range not satisfiable\n", ""},
		{"backwards", Request{Path: "/docs/a%20b.txt", Range: "bytes=4-2"}, 200, "0123456789", ""},
		{"another unit", Request{Path: "/docs/a%20b.txt", Range: "lines=1-2"}, 200, "0123456789", ""},
		{"huge numbers", Request{Path: "/docs/a%20b.txt", Range: "bytes=99999999999999999999-"}, 416, "range not satisfiable\n", ""},
		{"ranges larger than the file", Request{Path: "/docs/a%20b.txt", Range: "bytes=0-8,1-9"}, 200, "0123456789", ""},
		{"too many ranges", Request{Path: "/docs/a%20b.txt", Range: "bytes=" + strings.Repeat("1-1,", 17)}, 200, "0123456789", ""},
		{"If-Range", Request{Path: "/docs/a%20b.txt", Range: "bytes=0-0", IfRange: ten}, 206, "0", ""},
		{"If-Range of another", Request{Path: "/docs/a%20b.txt", Range: "bytes=0-0", IfRange: `"x"`}, 200, "0123456789", ""},
		{"If-Range by time", Request{Path: "/docs/a%20b.txt", Range: "bytes=0-0", IfRange: same}, 206, "0", ""},
		{"If-Range by an older time", Request{Path: "/docs/a%20b.txt", Range: "bytes=0-0", IfRange: old}, 200, "0123456789", ""},
		{"HEAD has no ranges", Request{Method: "HEAD", Path: "/docs/a%20b.txt", Range: "bytes=0-0"}, 200, "", "Content-Length: 10"},

		{"no coding asked for", Request{Path: "/app.js"}, 200, "let x = 1;", "Vary: Accept-Encoding, Content-Encoding: "},
		{"best coding", Request{Path: "/app.js", AcceptEncoding: "gzip, deflate, br, zstd"}, 200, "br", "Content-Encoding: br, Content-Type: text/javascript; charset=utf-8, Etag: " + statictest.ETag("br")},
		{"the client likes another better", Request{Path: "/app.js", AcceptEncoding: "br;q=0.5, gzip;q=0.8"}, 200, "gz", "Content-Encoding: gzip, Vary: Accept-Encoding"},
		{"a coding refused", Request{Path: "/app.js", AcceptEncoding: "br;q=0, *"}, 200, "zs", "Content-Encoding: zstd"},
		{"a coding by its own name", Request{Path: "/app.js.gz"}, 200, "gz", "Content-Encoding: , Content-Type: application/gzip"},
		{"tag of a coding", Request{Path: "/app.js", AcceptEncoding: "gzip", IfNoneMatch: statictest.ETag("let x = 1;")}, 200, "gz", ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			if c.r.Method == "" {
				c.r.Method = "GET"
			}
			a := s.Respond(&c.r)
			if got := body(t, a); a.Status != c.status || got != c.body {
				t.Errorf("got %d %q, want %d %q", a.Status, got, c.status, c.body)
			}
			for name, want := range wanted(c.fields) {
				if got := field(a, name); got != want {
					t.Errorf("%s: %q, want %q", name, got, want)
				}
			}
		})
	}
}

// wanted splits "Name: value, Name: value"; values have no ", X" followed by a colon.
func wanted(text string) map[string]string {
	out := map[string]string{}
	last := ""
	for _, part := range strings.Split(text, ", ") {
		name, value, ok := strings.Cut(part, ": ")
		if !ok || strings.ContainsAny(name, " ;=") {
			if out[last] += ", " + part; text == "" {
				return nil
			}
			continue
		}
		last = name
		out[name] = value
	}
	return out
}

func TestRangesInSeveralParts(t *testing.T) {
	s := open(t, holdfast.Static{})
	a := s.Respond(&Request{Method: "GET", Path: "/docs/a%20b.txt", Range: "bytes=0-1, -2"})
	boundary, ok := strings.CutPrefix(field(a, "Content-Type"), "multipart/byteranges; boundary=")
	if !ok || a.Status != 206 {
		t.Fatalf("got %d %q", a.Status, field(a, "Content-Type"))
	}
	want := ""
	for _, part := range [][2]string{{"0-1", "01"}, {"8-9", "89"}} {
		want += fmt.Sprintf("\r\n--%s\r\nContent-Type: text/plain; charset=utf-8\r\nContent-Range: bytes %s/10\r\n\r\n%s", boundary, part[0], part[1])
	}
	if got := body(t, a); got != want+"\r\n--"+boundary+"--\r\n" {
		t.Errorf("got %q", got)
	}
}

func TestFallback(t *testing.T) {
	s := open(t, holdfast.Static{Fallback: "/index.html", NotFound: "404.html"})
	for path, want := range map[string]int{"/orders/7": 200, "/app.js": 200, "/.git/config": 404} {
		if a := s.Respond(&Request{Method: "GET", Path: path}); a.Status != want {
			t.Errorf("%s: %d, want %d", path, a.Status, want)
		}
	}
	if got := body(t, s.Respond(&Request{Method: "GET", Path: "/orders/7"})); got != folder["index.html"] {
		t.Errorf("got %q", got)
	}
}

func TestConfiguredFilesMustExist(t *testing.T) {
	_, err := Open(unpacked(t, folder), holdfast.Static{NotFound: "none.html"}, NewCache())
	if !errors.Is(err, holdfast.ErrNotFound) {
		t.Errorf("got %v", err)
	}
}

// TestLinksAreNotFollowed modifies the unpacked directory after the site is opened.
func TestLinksAreNotFollowed(t *testing.T) {
	secret := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(secret, []byte(folder["app.js"]), 0o644); err != nil {
		t.Fatal(err)
	}
	dir := unpacked(t, folder)
	for name, target := range map[string]string{"app.js": secret, "docs": filepath.Dir(secret), "index.html": "404.html"} {
		at := filepath.Join(dir, holdfast.SiteFiles, name)
		if err := os.RemoveAll(at); err != nil {
			t.Fatal(err)
		}
		if err := os.Symlink(target, at); err != nil {
			t.Fatal(err)
		}
	}
	s, err := Open(dir, holdfast.Static{}, NewCache())
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	for _, path := range []string{"/app.js", "/docs/index.html", "/index.html"} {
		a := s.Respond(&Request{Method: "GET", Path: path})
		if a.File == nil {
			t.Fatalf("%s: %d", path, a.Status)
		}
		if _, err := a.File.Load(); err == nil {
			t.Errorf("%s: a link was followed", path)
		}
	}
}

func TestGlobs(t *testing.T) {
	for _, c := range []struct {
		glob, name string
		want       bool
	}{
		{"*.js", "a/b/c.js", true},
		{"*.js", "a/b/c.css", false},
		{"/assets/*", "assets/a.js", true},
		{"/assets/*", "assets/x/a.js", false},
		{"assets/**", "assets/x/a.js", true},
		{"assets/**/*.js", "assets/a.js", true},
		{"**/v?/*.js", "x/y/v2/a.js", true},
		{"**", "a", true},
	} {
		if got := Match(c.glob, c.name); got != c.want {
			t.Errorf("%q, %q: %v", c.glob, c.name, got)
		}
	}
	if CheckGlob("[") == nil || CheckGlob("") == nil {
		t.Error("a broken pattern passed")
	}
}

func TestCacheStaysWithinItsBounds(t *testing.T) {
	files := map[string]string{}
	for i := range 40 {
		files[fmt.Sprintf("%02d.bin", i)] = strings.Repeat("x", 1000)
	}
	for i := range 10 {
		files[fmt.Sprintf("big%02d.bin", i)] = strings.Repeat("y", InMemory+1)
	}
	cache := &Cache{maxBytes: 10_000, maxFiles: 3}
	s, err := Open(unpacked(t, files), holdfast.Static{}, cache)
	if err != nil {
		t.Fatal(err)
	}
	for round := range 3 {
		for name, want := range files {
			a := s.Respond(&Request{Method: "GET", Path: "/" + name})
			c, err := a.File.Load()
			if err != nil {
				t.Fatal(err)
			}
			if c.File == nil && !bytes.Equal(c.Bytes, []byte(want)) {
				t.Fatalf("round %d: %s has other content", round, name)
			}
			if cache.bytes > cache.maxBytes || cache.files > cache.maxFiles {
				t.Fatalf("%d bytes, %d files", cache.bytes, cache.files)
			}
		}
	}
	s.Close()
	if cache.bytes != 0 || cache.files != 0 || len(cache.kept) != 0 {
		t.Errorf("%d bytes and %d files are left of a site that is closed", cache.bytes, cache.files)
	}
}

func TestCachedResponsesDoNotAllocate(t *testing.T) {
	s := open(t, holdfast.Static{Precompressed: true})
	r := &Request{Method: "GET", Path: "/app.js", AcceptEncoding: "gzip, deflate, br, zstd", IfNoneMatch: `"x"`}
	buf := make([]byte, 0, 4096)
	if n := testing.AllocsPerRun(1000, func() {
		a := s.Respond(r)
		buf = a.AppendHead(buf[:0], "OK")
	}); n != 0 {
		t.Errorf("%v allocations", n)
	}
}

// FuzzAnswer looks for panics, lengths that do not match the parts, and files outside the site.
func FuzzAnswer(f *testing.F) {
	f.Add("/docs/a%20b.txt", "bytes=0-1,4-", `W/"a"`, "gzip;q=0.5")
	f.Add("/../%2e%2e/etc/passwd", "bytes=-5", "*", "br, *;q=0")
	s := open(f, holdfast.Static{Precompressed: true})
	f.Fuzz(func(t *testing.T, path, ranges, tags, accept string) {
		if !strings.HasPrefix(path, "/") {
			return
		}
		a := s.Respond(&Request{Method: "GET", Path: path, Range: ranges, IfNoneMatch: tags, IfRange: tags, AcceptEncoding: accept})
		if a.File == nil {
			return
		}
		if Hidden(a.File.name) {
			t.Fatalf("%q answers with %s", path, a.File.name)
		}
		got := body(t, a)
		if int64(len(got)) != a.Length && a.Status != 304 {
			t.Fatalf("%d bytes, Length %d", len(got), a.Length)
		}
	})
}
