package holdfast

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
