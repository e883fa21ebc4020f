package server

import (
	"context"
	"io"
	"iter"
	"net"
	"syscall"
	"time"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/api"
	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/container/logs"
	"github.com/holdfast/holdfast/internal/store"
)

// State is the store: *store.Store is one.
type State interface {
	Snapshot() *store.Snapshot
	Wait(ctx context.Context, after int64) (*store.Snapshot, error)
	Update(ctx context.Context, change func(*store.Snapshot, *store.Tx) error) error
}

// Processes reaches the processes of replicas, wherever they run. ErrNotFound when the replica has no container.
type Processes interface {
	// Exec runs another process in the replica's container.
	Exec(ctx context.Context, replica string, spec container.ExecSpec) (container.Exec, error)
	// Attach connects to the standard streams of the replica's own process.
	Attach(ctx context.Context, replica string) (container.Exec, error)
	// Signal sends sig to the replica's first process.
	Signal(ctx context.Context, replica string, sig syscall.Signal) error
	// Stats reads the replica's use of resources now.
	Stats(ctx context.Context, replica string) (container.Stats, error)
	// Dial connects to a TCP port inside the replica.
	Dial(ctx context.Context, replica string, port uint16) (net.Conn, error)
}

// Logs reads what a replica wrote, also after it ended for as long as its log is kept.
type Logs interface {
	// Logs yields the replica's lines in the order written: those of since or later (zero: all), of them at most
	// the newest tail (below 0: all). With follow it goes on until the replica ended or ctx did. ErrNotFound when
	// there is no such replica; nothing at all when there is no log of it.
	Logs(ctx context.Context, replica string, since time.Time, tail int, follow bool) iter.Seq2[logs.Entry, error]
}

// Copier moves files between the caller and a replica's file system, as tar streams.
type Copier interface {
	// CopyFrom writes path (a file, or a directory with all in it) as a tar to w; names in it start with path's base.
	CopyFrom(ctx context.Context, replica, path string, w io.Writer) error
	// CopyTo unpacks the tar r into the directory dir of the replica.
	CopyTo(ctx context.Context, replica, dir string, r io.Reader) error
}

// Images is the node's image store.
type Images interface {
	// Pull fetches ref from its registry, as far as the policy asks.
	Pull(ctx context.Context, ref string, opt api.PullOptions, progress func(api.PullProgress)) (api.Image, error)
	// Push sends ref to the registry that its name tells. ErrNotFound when it is not there.
	Push(ctx context.Context, ref string, auth api.RegistryAuth, progress func(api.PullProgress)) error
	// Import reads a tar (docker save, OCI layout or root file system, by content) and names it ref; "" keeps the
	// name that the tar holds. With hold it is kept as PullOptions.Hold says.
	Import(ctx context.Context, ref string, hold bool, r io.Reader) (api.Image, error)
	// Tag gives the image that ref names another name as well. ErrNotFound when there is no such image.
	Tag(ctx context.Context, ref, name string) error
	// Settle ends the holds of the images that refs pin: a release names them now.
	Settle(refs []string)
	// List returns all images, sorted by name.
	List(ctx context.Context) ([]api.Image, error)
	// Get returns the image that ref names. ErrNotFound when it is not there.
	Get(ctx context.Context, ref string) (api.Image, error)
	// Remove forgets a name, and the content that no name and no release needs. ErrConflict when a release does.
	Remove(ctx context.Context, ref string) error
	// Prune removes images that no release in history needs: those that no person has named, or all.
	Prune(ctx context.Context, all bool) (api.Pruned, error)
}

// Volumes are the node's named volumes.
type Volumes interface {
	// List returns all volumes, sorted by name.
	List(ctx context.Context) ([]api.VolumeInfo, error)
	// Get returns one volume. ErrNotFound.
	Get(ctx context.Context, name string) (api.VolumeInfo, error)
	// Create makes an empty volume, if it is not there yet. ErrConflict when there is one with other driver options.
	Create(ctx context.Context, v holdfast.Volume) (api.VolumeInfo, error)
	// Remove deletes a volume and its data. ErrConflict when a replica uses it.
	Remove(ctx context.Context, name string) error
	// Snapshots returns the snapshots of a volume, or of all for "", the oldest of each first.
	Snapshots(ctx context.Context, volume string) ([]api.VolumeSnapshot, error)
	// Snapshot takes one; replicas that use the volume stand still for a moment. ErrNotFound.
	Snapshot(ctx context.Context, volume, why string) (api.VolumeSnapshot, error)
	// Restore makes a volume what it was; id "" is the newest snapshot. ErrNotFound; ErrConflict when a replica uses it.
	Restore(ctx context.Context, volume, id string) (api.VolumeSnapshot, error)
	// RemoveSnapshot deletes a snapshot. ErrNotFound.
	RemoveSnapshot(ctx context.Context, volume, id string) error
	// Export writes a snapshot as a tar; id "" is the volume as it is now. ErrNotFound.
	Export(ctx context.Context, volume, id string, w io.Writer) error
	// Import makes a volume of a tar. ErrConflict when it is there, ErrInvalid when it is no such tar.
	Import(ctx context.Context, volume string, r io.Reader) (api.VolumeInfo, error)
	// Survey returns what each node that answers has at the given host paths.
	Survey(ctx context.Context, paths []string) (holdfast.PathSurvey, error)
}

// Router knows where the gateway sends a request.
type Router interface {
	// Match says which route a request takes, and why the others do not.
	Match(api.RouteRequest) api.RouteMatch
}

// Builds are the programs that nodes run.
type Builds interface {
	// Build returns what a node runs, as that node says itself. ErrUnavailable when it does not answer.
	Build(ctx context.Context, node string) (api.Build, error)
	// Upgrade puts a program with this SHA-256 in the place of the one that a node runs, and has the node's agent become it.
	// ErrInvalid when it is damaged, does not run there, or is too far from what runs; ErrConflict when the node is being
	// upgraded already.
	Upgrade(ctx context.Context, node, sum string, program io.Reader) (api.Build, error)
}
