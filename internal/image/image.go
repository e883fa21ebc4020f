package image

import (
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
)

// Image is a stored image that is ready to run.
type Image struct {
	// Ref is the fully qualified reference, or "" for an untagged image.
	Ref string `json:"ref"`
	// Digest is the digest that the reference resolves to: the index's for a multi-platform image,
	// otherwise the manifest's.
	Digest string `json:"digest"`
	// Manifest is the digest of this platform's manifest.
	Manifest string `json:"manifest"`
	// Config is the image's configuration: Config.Config has entrypoint, command, environment, user, …
	Config v1.ConfigFile `json:"config"`
	Layers []Layer       `json:"layers"` // lowest first
	// Architectures are those for which the image can be pulled, as GOARCH, sorted. List leaves it empty.
	Architectures []string `json:"architectures,omitempty"`
	// EROFS is the file that holds the flattened root file system, or "" where the kernel cannot mount one.
	EROFS string `json:"erofs,omitempty"`
	// Dirs holds the one directory that has the flattened root file system when EROFS is "".
	Dirs    []string  `json:"dirs,omitempty"`
	Size    int64     `json:"size"` // bytes on disk: layers as stored and the root file system
	Created time.Time `json:"created,omitzero"`
	Pulled  time.Time `json:"pulled,omitzero"` // time of the last pull or import
	// Imported reports that the image was imported, pushed or tagged locally, so it may not exist
	// in any registry.
	Imported bool `json:"brought,omitempty"`
}

// Layer is one layer of an image as it is stored and sent.
type Layer struct {
	Digest    string `json:"digest"`
	MediaType string `json:"mediaType"`
	Size      int64  `json:"size"`
}

// Step is what a store or builder is doing.
type Step string

// Steps of getting an image, and of sending it.
const (
	Resolving   Step = "resolve"
	Downloading Step = "download"
	Uploading   Step = "upload"
	Waiting     Step = "wait" // for another download of the same layer
	Retrying    Step = "retry"
	Unpacking   Step = "unpack"
	Importing   Step = "import"
	Building    Step = "build"
	Done        Step = "done"
)

// Progress reports the progress of a pull, push, import or build.
type Progress struct {
	Step    Step   `json:"step"`
	Layer   string `json:"layer,omitempty"`   // digest; empty for the image as a whole
	Current int64  `json:"current,omitempty"` // bytes
	Total   int64  `json:"total,omitempty"`   // bytes; 0 if unknown
	Text    string `json:"text,omitempty"`
}

// ProgressFunc receives progress reports. Calls are serialized and must return quickly.
type ProgressFunc func(Progress)
