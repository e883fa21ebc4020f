package api

import (
	"log/slog"
	"time"

	"github.com/holdfast/holdfast"
)

// Image is an image in the node's store.
type Image struct {
	Name      string    `json:"name" doc:"Reference it is stored under"`
	Digest    string    `json:"digest" doc:"Of its manifest: sha256:<hex>"`
	SizeBytes int64     `json:"sizeBytes" doc:"Of its layers, compressed"`
	Created   time.Time `json:"created,omitzero"`
	Platform  string    `json:"platform,omitempty"`
	InUse     bool      `json:"inUse,omitempty" doc:"A release in history needs it"`

	Health  holdfast.Health `json:"health,omitzero" doc:"The health check that it brings along, for services that name none"`
	Volumes []string        `json:"volumes,omitempty" doc:"Where it asks for a volume"`
	Others  []string        `json:"others,omitempty" doc:"Of an import: the names of the archive's other images"`
}

// Pinned returns the reference that names exactly this image: "name@sha256:…".
func (i Image) Pinned() string {
	if i.Digest == "" {
		return i.Name
	}
	return i.Name + "@" + i.Digest
}

// PullOptions say how to pull.
type PullOptions struct {
	Policy string       `json:"policy,omitempty" doc:"As a Compose file's pull_policy: always, missing (default), never, daily, weekly, every_<duration>"`
	Hold   bool         `json:"hold,omitempty" doc:"Keep it from being removed until a release names it, ten minutes at most"`
	Auth   RegistryAuth `json:"auth,omitzero" doc:"What the registry asks for; default: what the agent's own Docker configuration holds"`
}

// RegistryAuth is what a registry asks for. It is used for one pull and kept nowhere; it prints as nothing.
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

// PullProgress is one line of the progress of a pull or push. The last one of a pull has Image set, or the stream ends with an error.
type PullProgress struct {
	Ref    string `json:"ref"`
	Layer  string `json:"layer,omitempty" doc:"Digest; empty for the image as a whole"`
	Phase  string `json:"phase" doc:"resolving, waiting, pulling, unpacking, pushing, done, present"`
	Bytes  int64  `json:"bytes,omitempty"`
	Total  int64  `json:"total,omitempty"`
	Image  *Image `json:"image,omitempty"`
	Detail string `json:"detail,omitempty"`
}

// Pruned is what a prune removed.
type Pruned struct {
	Removed    []string `json:"removed"`
	FreedBytes int64    `json:"freedBytes"`
}
