package holdfast

// ImageSource describes how to build an image that is not in a registry. Exactly one of the pointer
// fields, or Tar, is set.
type ImageSource struct {
	// Ref is the repository to store the image under, without a tag: the Compose file's image key,
	// or "holdfast.local/<app>/<service>". The builder tags it with a digest of all inputs, so
	// identical inputs are built once.
	Ref string `json:"ref"`
	// Name is the user-facing name: the Compose file's image key, or Ref. The most recent build is
	// also tagged with it.
	Name   string        `json:"name"`
	Debian *DebianSource `json:"debian,omitempty"`
	Go     *GoSource     `json:"go,omitempty"`
	Node   *NodeSource   `json:"node,omitempty"`
	Build  *BuildSource  `json:"build,omitempty"`
	Site   *SiteSource   `json:"site,omitempty"`
	Tar    string        `json:"tar,omitempty"` // path of a docker save, OCI layout or rootfs archive; the format is detected
}

// Names returns the image's additional names, besides the one that it is stored under.
func (s *ImageSource) Names() []string {
	names := []string{s.Name}
	if s.Build != nil {
		names = append(names, s.Build.Tags...)
	}
	return names
}

// DebianSource builds a minimal image from Debian packages with mmdebstrap. It needs no registry.
type DebianSource struct {
	Packages []string          `json:"packages"`
	Suite    string            `json:"suite,omitempty"`   // default: the host's, else stable
	Variant  string            `json:"variant,omitempty"` // extract (default: small, no maintainer scripts), apt, minbase, …
	Run      []string          `json:"run,omitempty"`     // shell commands run in the root file system at the end
	Copy     map[string]string `json:"copy,omitempty"`    // absolute path in the image → absolute local path
	Users    map[string]int    `json:"users,omitempty"`   // extra users: name → uid (and gid)
}

// GoSource builds an image with one static binary from a Go main package.
type GoSource struct {
	Dir     string   `json:"dir"`     // absolute: where `go build` runs
	Package string   `json:"package"` // "./cmd/api"
	Flags   []string `json:"flags,omitempty"`
	Env     []string `json:"env,omitempty"`
}

// NodeSource builds an image from a Node.js project directory, the packages in its
// package-lock.json, and Debian's Node.js. It needs no image registry.
type NodeSource struct {
	Dir   string `json:"dir"`             // absolute; contains package.json and package-lock.json
	Suite string `json:"suite,omitempty"` // Debian suite, which sets the Node.js version; default: the host's, else stable
}

// BuildSource is Compose's build section, resolved, for buildah, buildctl or docker.
type BuildSource struct {
	Context          string            `json:"context"` // absolute path or URL
	Dockerfile       string            `json:"dockerfile,omitempty"`
	DockerfileInline string            `json:"dockerfileInline,omitempty"`
	Target           string            `json:"target,omitempty"`
	Args             map[string]string `json:"args,omitempty"`
	Labels           map[string]string `json:"labels,omitempty"`
	CacheFrom        []string          `json:"cacheFrom,omitempty"`
	Tags             []string          `json:"tags,omitempty"`
	Secrets          []BuildSecret     `json:"secrets,omitempty"`
	ExtraHosts       []string          `json:"extraHosts,omitempty"`
	Network          string            `json:"network,omitempty"`
	Platform         string            `json:"platform,omitempty"`
	NoCache          bool              `json:"noCache,omitempty"`
	Pull             bool              `json:"pull,omitempty"`
	ShmBytes         int64             `json:"shmBytes,omitempty"`
}

// BuildSecret is a file that the build may read and that does not end up in the image.
type BuildSecret struct {
	ID   string `json:"id"`
	File string `json:"file,omitempty"`
	Env  string `json:"env,omitempty"`
}

// WatchRule is an item of Compose's develop.watch. It tells `holdfast watch` what to do for a
// service when local files change.
type WatchRule struct {
	Path        string   `json:"path"`              // absolute; a file or a directory tree
	Action      string   `json:"action"`            // sync, rebuild, restart, sync+restart, sync+exec
	Target      string   `json:"target,omitempty"`  // for sync: the location of Path in the container
	Include     []string `json:"include,omitempty"` // .dockerignore-style patterns to watch in Path; empty means all
	Ignore      []string `json:"ignore,omitempty"`  // patterns to exclude
	InitialSync bool     `json:"initialSync,omitempty"`
	Exec        *Hook    `json:"exec,omitempty"` // for sync+exec
}

// ImageStatus is what a node reports about the images that services need. An image's ID is the start of its digest.
type ImageStatus struct {
	Stored []string          `json:"stored,omitempty"` // IDs, sorted
	Errors map[string]string `json:"errors,omitempty"` // why the last attempt to copy an image failed, by ID
}
