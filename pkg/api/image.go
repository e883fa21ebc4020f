package api

import (
	"log/slog"
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Image is an image in the node's store.
type Image struct {
	Name      string    `json:"name" doc:"Reference it is stored under"`
	Digest    string    `json:"digest" doc:"Manifest digest, as sha256:<hex>"`
	SizeBytes int64     `json:"sizeBytes" doc:"Compressed size of the layers"`
	Created   time.Time `json:"created,omitzero"`
	Platform  string    `json:"platform,omitempty"`
	InUse     bool      `json:"inUse,omitempty" doc:"A retained release uses it"`

	Health  holdfast.Health `json:"health,omitzero" doc:"The image's HEALTHCHECK, used by services that define none"`
	Volumes []string        `json:"volumes,omitempty" doc:"The image's VOLUME paths"`
	Env     []string        `json:"-"` // the image's environment; set only on the node
	// Architectures is set only on the node. It lists those for which nodes can get the image, as GOARCH.
	Architectures []string `json:"-"`
	Others        []string `json:"others,omitempty" doc:"After an import: the names of the other images in the archive"`
}

// Pinned returns the reference that names exactly this image: "name@sha256:…".
func (i Image) Pinned() string {
	if i.Digest == "" {
		return i.Name
	}
	return i.Name + "@" + i.Digest
}

// PullOptions configure a pull.
type PullOptions struct {
	Policy string       `json:"policy,omitempty" doc:"As a Compose file's pull_policy: always, missing (default), never, daily, weekly, every_<duration>"`
	Hold   bool         `json:"hold,omitempty" doc:"Protect the image from garbage collection until a release uses it, for at most ten minutes"`
	Auth   RegistryAuth `json:"auth,omitzero" doc:"Registry credentials; defaults to the agent's Docker configuration"`
}

// RegistryAuth holds registry credentials. They are used for one request and never stored. Formatting or logging them
// prints a placeholder.
type RegistryAuth struct {
	Username      string `json:"username,omitempty"`
	Password      string `json:"password,omitempty"`
	IdentityToken string `json:"identityToken,omitempty"`
	RegistryToken string `json:"registryToken,omitempty"`
}

// String hides the secrets.
func (RegistryAuth) String() string { return "(registry credentials)" }

// GoString hides the secrets.
func (a RegistryAuth) GoString() string { return a.String() }

// LogValue hides the secrets.
func (a RegistryAuth) LogValue() slog.Value { return slog.StringValue(a.String()) }

// PullProgress is one progress update of a pull or push. The last update of a successful pull has Image set.
type PullProgress struct {
	Ref    string `json:"ref"`
	Layer  string `json:"layer,omitempty" doc:"Digest; empty for the image as a whole"`
	Phase  string `json:"phase" doc:"resolving, waiting, pulling, unpacking, pushing, done, present"`
	Bytes  int64  `json:"bytes,omitempty"`
	Total  int64  `json:"total,omitempty"`
	Image  *Image `json:"image,omitempty"`
	Detail string `json:"detail,omitempty"`
}

// Pruned lists what a prune removed.
type Pruned struct {
	Removed    []string `json:"removed"`
	FreedBytes int64    `json:"freedBytes"`
}
