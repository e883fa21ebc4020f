package holdfast

import "time"

// Static makes a service a static site served by the gateways. Its image holds the files, and a
// replica is a node's copy of them. There is no container.
type Static struct {
	Index         []string    `json:"index"`              // names of directory index files
	Cache         []SiteCache `json:"cache,omitempty"`    // the first matching Glob applies
	Fallback      string      `json:"fallback,omitempty"` // file served with 200 for missing paths; if "", NotFound applies
	NotFound      string      `json:"notFound,omitempty"` // file served as the body of a 404; if "", a line of text
	Precompressed bool        `json:"precompressed"`      // serve x.br, x.zst and x.gz as encodings of x
}

// SiteCache sets how long clients may cache files without revalidating.
type SiteCache struct {
	Glob      string   `json:"glob"` // matches the path from the site root, or the base name if it has no slash; ** is any depth
	MaxAge    Duration `json:"maxAge,omitempty"`
	Immutable bool     `json:"immutable,omitempty"` // never revalidated; MaxAge defaults to a year
}

// SiteSource builds a static site's image from a directory.
type SiteSource struct {
	Dir string `json:"dir"` // absolute
}

// Paths in the image of a static site.
const (
	SiteFiles    = "files"     // directory with the site's files
	SiteManifest = "site.json" // a Site
)

// Site lists the files of a site's image.
type Site struct {
	Files []SiteFile `json:"files"` // sorted by path
}

// SiteFile is one file of a Site.
type SiteFile struct {
	Path     string    `json:"path"` // clean, slash-separated, relative to SiteFiles
	Size     int64     `json:"size"`
	Digest   string    `json:"digest"`   // SHA-256 of the content, in hex
	Modified time.Time `json:"modified"` // whole seconds
}
