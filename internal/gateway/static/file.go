package static

import (
	"mime"
	"net/http"
	"path"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Content codings of precompressed files, in order of preference.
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

// File is one file of a site, or one encoding of it.
type File struct {
	Size int64

	site     *Site
	name     string // relative to the site's directory
	modified time.Time
	etag     string // with its quotes
	fields   []Field
	coded    [codings]*File
	varies   bool
	content  atomic.Pointer[Content]
	used     atomic.Bool // reference bit for the cache's clock algorithm
	head     []byte      // HTTP/1.1 head of a 200 response, with only the file's own fields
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

// as returns f as an encoding of whole, with whole's content type and caching headers.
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

// finish builds f's head once all its fields are known.
func (f *File) finish() {
	if f.head != nil {
		return // an index file is listed under two names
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

// contentType returns a file's media type from its name. Text is assumed to be UTF-8.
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

// types lists the media types that must not depend on the node's MIME database.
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
