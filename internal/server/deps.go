package server

import (
	"context"
	"io"
	"iter"
	"net"
	"syscall"
	"time"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/container/logs"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// State is the cluster state. *store.Store implements it.
type State interface {
	Snapshot() *store.Snapshot
	Wait(ctx context.Context, after int64) (*store.Snapshot, error)
	Update(ctx context.Context, change func(*store.Snapshot, *store.Tx) error) error
}

// Engine runs replicas: on the cluster's own nodes, or as pods of Kubernetes. The server knows no other difference between them.
type Engine interface {
	Processes
	Logs
	Copier
	// Admit is called before a deployment is committed, once its images are pinned. It returns ErrUnsupported for a setting that
	// the engine cannot run. Unless dryRun is set, it also makes the images available to the engine.
	Admit(ctx context.Context, d *holdfast.Deployment, dryRun bool) error
}

// Processes gives access to the processes of replicas on any node. Its methods return ErrNotFound if the replica has no
// container.
type Processes interface {
	// Exec runs another process in the replica's container.
	Exec(ctx context.Context, replica string, spec container.ExecSpec) (container.Exec, error)
	// Attach connects to the standard streams of the replica's main process.
	Attach(ctx context.Context, replica string) (container.Exec, error)
	// Signal sends sig to the replica's main process.
	Signal(ctx context.Context, replica string, sig syscall.Signal) error
	// Stats returns the replica's current resource use.
	Stats(ctx context.Context, replica string) (container.Stats, error)
	// Dial connects to a TCP port inside the replica.
	Dial(ctx context.Context, replica string, port uint16) (net.Conn, error)
}

// Logs reads replica logs, including the retained logs of exited replicas.
type Logs interface {
	// Logs yields a replica's lines in order, starting at since (zero means all). It yields at most the newest tail
	// lines (negative means all). With follow it continues until the replica exits or ctx is done. It yields
	// ErrNotFound for an unknown replica, and nothing if the replica has no log.
	Logs(ctx context.Context, replica string, since time.Time, tail int, follow bool) iter.Seq2[logs.Entry, error]
}

// Copier moves files between the caller and a replica's file system, as tar streams.
type Copier interface {
	// CopyFrom writes a file or directory tree to w as a tar. Entry names start with the base name of path.
	CopyFrom(ctx context.Context, replica, path string, w io.Writer) error
	// CopyTo unpacks the tar r into the directory dir of the replica.
	CopyTo(ctx context.Context, replica, dir string, r io.Reader) error
}

// Images is the node's image store.
type Images interface {
	// Pull fetches ref from its registry if the policy requires it.
	Pull(ctx context.Context, ref string, opt api.PullOptions, progress func(api.PullProgress)) (api.Image, error)
	// Push uploads ref to the registry in its name. It returns ErrNotFound if the node lacks the image.
	Push(ctx context.Context, ref string, auth api.RegistryAuth, progress func(api.PullProgress)) error
	// Import reads a tar and names the image ref; an empty ref keeps the name in the tar. It detects the format: docker
	// save, OCI layout or root file system. For hold, see api.PullOptions.Hold.
	Import(ctx context.Context, ref string, hold bool, r io.Reader) (api.Image, error)
	// Tag adds a name to the image ref, or returns ErrNotFound.
	Tag(ctx context.Context, ref, name string) error
	// Settle releases the garbage collection holds on the pinned refs, which a release now uses.
	Settle(refs []string)
	// List returns all images, sorted by name.
	List(ctx context.Context) ([]api.Image, error)
	// Get returns the image ref, or ErrNotFound.
	Get(ctx context.Context, ref string) (api.Image, error)
	// Remove removes a name and any content that is then unused. It returns ErrConflict if a release uses the image.
	Remove(ctx context.Context, ref string) error
	// Prune removes images that no retained release uses. Unless all is set, it keeps images that a user named.
	Prune(ctx context.Context, all bool) (api.Pruned, error)
}

// Volumes manages the node's named volumes.
type Volumes interface {
	// List returns all volumes, sorted by name.
	List(ctx context.Context) ([]api.VolumeInfo, error)
	// Get returns one volume, or ErrNotFound.
	Get(ctx context.Context, name string) (api.VolumeInfo, error)
	// Create creates an empty volume unless it exists. It returns ErrConflict if it exists with other driver options.
	Create(ctx context.Context, v holdfast.Volume) (api.VolumeInfo, error)
	// Remove deletes a volume and its data. It returns ErrConflict if a replica uses the volume.
	Remove(ctx context.Context, name string) error
	// Snapshots returns a volume's snapshots, oldest first. An empty volume means all volumes.
	Snapshots(ctx context.Context, volume string) ([]api.VolumeSnapshot, error)
	// Snapshot takes a snapshot, or returns ErrNotFound. It briefly pauses replicas that use the volume.
	Snapshot(ctx context.Context, volume, why string) (api.VolumeSnapshot, error)
	// Restore resets a volume to a snapshot; an empty id means the newest. It returns ErrNotFound, or ErrConflict if a
	// replica uses the volume.
	Restore(ctx context.Context, volume, id string) (api.VolumeSnapshot, error)
	// RemoveSnapshot deletes a snapshot, or returns ErrNotFound.
	RemoveSnapshot(ctx context.Context, volume, id string) error
	// Export writes a snapshot as a tar, or returns ErrNotFound. An empty id exports the current contents.
	Export(ctx context.Context, volume, id string, w io.Writer) error
	// Import creates a volume from a tar. It returns ErrConflict if the volume exists, and ErrInvalid for a malformed
	// tar.
	Import(ctx context.Context, volume string, r io.Reader) (api.VolumeInfo, error)
	// Survey reports what each reachable node has at the given host paths.
	Survey(ctx context.Context, paths []string) (holdfast.PathSurvey, error)
}

// Router matches requests against the gateway's routes.
type Router interface {
	// Match reports which route matches a request, and why the others do not.
	Match(api.RouteRequest) api.RouteMatch
}

// Builds inspects and upgrades the binaries that nodes run.
type Builds interface {
	// Build asks a node which binary it runs. It returns ErrUnavailable if the node is unreachable.
	Build(ctx context.Context, node string) (api.Build, error)
	// Upgrade replaces a node's binary with program, whose SHA-256 is sum, and restarts the agent. It returns
	// ErrInvalid if the binary is corrupt, does not run there, or exceeds the allowed version skew. It returns
	// ErrConflict if an upgrade is in progress.
	Upgrade(ctx context.Context, node, sum string, program io.Reader) (api.Build, error)
}
