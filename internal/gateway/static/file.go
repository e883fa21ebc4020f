package static

import (
	"mime"
	"net/http"
	"path"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/holdfast/holdfast"
)

// Codings that files may be there in, in the order in which they are liked best.
const (
	brotli = iota
	zstd
	gzip
	codings
)

var (
	suffixes    = [codings]string{".br", ".zst", ".gz"}
	codingNames = [codings]string{"br", "zstd", "gzip"}
)

// File is one file of a site, or one coding of it.
type File struct {
	Size int64

	site     *Site
	name     string // from the folder
	modified time.Time
	etag     string // with its quotes
	fields   []Field
	coded    [codings]*File
	varies   bool
	content  atomic.Pointer[Content]
	used     atomic.Bool // since the cache looked last
	head     []byte      // of a whole answer over HTTP/1.1, up to what is not of the file
}

// Field is a header field.
type Field struct{ Name, Value string }

func newFile(s *Site, f *holdfast.SiteFile, rules rules) *File {
	out := &File{site: s, name: f.Path, Size: f.Size, modified: f.Modified.UTC(), etag: `"` + f.Digest[:min(len(f.Digest), 32)] + `"`}
	out.fields = []Field{{"Content-Type", contentType(f.Path)}, {"Etag", out.etag}}
	if !out.modified.IsZero() {
		out.fields = append(out.fields, Field{"Last-Modified", out.modified.Format(http.TimeFormat)})
	}
	if cache := rules.of(f.Path); cache != "" {
		out.fields = append(out.fields, Field{"Cache-Control", cache})
	}
	return out
}

// as returns f as a coding of whole: with its type and what clients may keep of it.
func (f *File) as(whole *File, coding string) *File {
	out := &File{site: f.site, name: f.name, Size: f.Size, modified: whole.modified, etag: f.etag, varies: true}
	for _, field := range whole.fields {
		if field.Name == "Etag" {
			field.Value = f.etag
		}
		out.fields = append(out.fields, field)
	}
	out.fields = append(out.fields, Field{"Content-Encoding", coding})
	whole.varies = true
	return out
}

func (f *File) codings() []*File {
	var out []*File
	for _, c := range f.coded {
		if c != nil {
			out = append(out, c)
		}
	}
	return out
}

// finish makes the head of f, once all its fields are known.
func (f *File) finish() {
	if f.head != nil {
		return // a directory's index is there by two names
	}
	if f.varies {
		f.fields = append(f.fields, Field{"Vary", "Accept-Encoding"})
	}
	f.fields = append(f.fields, Field{"Accept-Ranges", "bytes"})
	f.head = append(f.head, "HTTP/1.1 200 OK\r\n"...)
	for _, field := range f.fields {
		f.head = appendField(f.head, field)
	}
	f.head = appendField(f.head, Field{"Content-Length", strconv.FormatInt(f.Size, 10)})
	for _, c := range f.codings() {
		c.finish()
	}
}

func appendField(to []byte, f Field) []byte {
	to = append(to, f.Name...)
	to = append(to, ": "...)
	to = append(to, f.Value...)
	return append(to, "\r\n"...)
}

// contentType tells a file's type by its name. Text is UTF-8.
func contentType(name string) string {
	ext := strings.ToLower(path.Ext(name))
	if t, ok := types[ext]; ok {
		return t
	}
	if t := mime.TypeByExtension(ext); t != "" {
		return t
	}
	return "application/octet-stream"
}

// types are those that must not depend on what is installed on the node.
var types = map[string]string{
	".html": "text/html; charset=utf-8", ".htm": "text/html; charset=utf-8", ".css": "text/css; charset=utf-8",
	".js": "text/javascript; charset=utf-8", ".mjs": "text/javascript; charset=utf-8", ".txt": "text/plain; charset=utf-8",
	".md": "text/markdown; charset=utf-8", ".csv": "text/csv; charset=utf-8", ".xml": "text/xml; charset=utf-8",
	".json": "application/json", ".map": "application/json", ".webmanifest": "application/manifest+json",
	".wasm": "application/wasm", ".pdf": "application/pdf", ".zip": "application/zip", ".gz": "application/gzip",
	".tar": "application/x-tar", ".svg": "image/svg+xml", ".png": "image/png", ".jpg": "image/jpeg", ".jpeg": "image/jpeg",
	".gif": "image/gif", ".webp": "image/webp", ".avif": "image/avif", ".ico": "image/x-icon", ".woff": "font/woff",
	".woff2": "font/woff2", ".ttf": "font/ttf", ".otf": "font/otf", ".mp4": "video/mp4", ".webm": "video/webm",
	".mp3": "audio/mpeg", ".ogg": "audio/ogg", ".wav": "audio/wav", ".flac": "audio/flac", ".atom": "application/atom+xml",
	".rss": "application/rss+xml",
}
