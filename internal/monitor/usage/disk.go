package usage

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/server/forward"
	"github.com/holdfast/holdfast/internal/volume"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Disk measures the disk use of replicas on request.
type Disk struct {
	Node      string // this node's ID
	Runtime   container.Runtime
	Sandboxes string             // the native runtime's directory
	Guest     string             // the directory of the guest kernel and initramfs; it may be missing
	Forwarder *forward.Forwarder // nil covers this node only
}

// Measure counts allocated blocks, so the holes of a virtual machine's disk are free. See api.Client.DiskUsage.
func (d Disk) Measure(ctx context.Context, r holdfast.Replica) (use api.DiskUsage, err error) {
	if r.Node != d.Node {
		remote, err := d.Forwarder.Remote(r.Node)
		if err != nil {
			return use, err
		}
		return remote.DiskUsage(ctx, r.ID)
	}
	all, err := d.Runtime.List(ctx)
	if err != nil {
		return use, fmt.Errorf("list containers: %w", err)
	}
	i := slices.IndexFunc(all, func(s container.Status) bool { return s.ID == r.ID })
	if i < 0 {
		return use, holdfast.Errorf(holdfast.ErrNotFound, "replica %s has no container", r.ID)
	}
	box := all[i].Sandbox
	if name := box.Opt.Runtime; name == "runc" || name == "crun" {
		return use, holdfast.Errorf(holdfast.ErrUnsupported, "disk use is not available with runtime %s", name)
	}
	if use.Writable, err = volume.SizeOf(ctx, filepath.Join(d.Sandboxes, box.ID, "upper")); err != nil {
		return use, fmt.Errorf("measure writable layer of %s: %w", r.ID, err)
	}
	use.Guest, err = volume.SizeOf(ctx, d.Guest)
	return use, err
}
