package servertest

import (
	"context"
	"fmt"
	"io"
	"slices"
	"sync"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Volumes holds volumes by name.
type Volumes struct {
	mu      sync.Mutex
	volumes []api.VolumeInfo
	taken   []snapshot
}

// snapshot is a snapshot with its contents.
type snapshot struct {
	api.VolumeSnapshot
	data []byte
}

// Add stores a volume.
func (m *Volumes) Add(v api.VolumeInfo) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.volumes = append(m.volumes, v)
}

// List implements server.Volumes.
func (m *Volumes) List(context.Context) ([]api.VolumeInfo, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Clone(m.volumes), nil
}

// Get implements server.Volumes.
func (m *Volumes) Get(_ context.Context, name string) (api.VolumeInfo, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, v := range m.volumes {
		if v.Name == name {
			return v, nil
		}
	}
	return api.VolumeInfo{}, holdfast.Errorf(holdfast.ErrNotFound, "no volume %q", name)
}

// Create implements server.Volumes.
func (m *Volumes) Create(ctx context.Context, v holdfast.Volume) (api.VolumeInfo, error) {
	if there, err := m.Get(ctx, v.Name); err == nil {
		return there, nil
	}
	made := api.VolumeInfo{Name: v.Name, Driver: v.Driver, Labels: v.Labels, Created: Epoch}
	m.Add(made)
	return made, nil
}

// Remove implements server.Volumes.
func (m *Volumes) Remove(ctx context.Context, name string) error {
	v, err := m.Get(ctx, name)
	if err != nil {
		return err
	}
	if len(v.UsedBy) > 0 {
		return holdfast.Errorf(holdfast.ErrConflict, "volume %s is in use by %s", name, v.UsedBy[0])
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.volumes = slices.DeleteFunc(m.volumes, func(v api.VolumeInfo) bool { return v.Name == name })
	return nil
}

// Snapshots implements server.Volumes.
func (m *Volumes) Snapshots(_ context.Context, volume string) ([]api.VolumeSnapshot, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	var out []api.VolumeSnapshot
	for _, s := range m.taken {
		if volume == "" || s.Volume == volume {
			out = append(out, s.VolumeSnapshot)
		}
	}
	return out, nil
}

// Snapshot implements server.Volumes: snapshots are numbered from s1.
func (m *Volumes) Snapshot(ctx context.Context, volume, why string) (api.VolumeSnapshot, error) {
	v, err := m.Get(ctx, volume)
	if err != nil {
		return api.VolumeSnapshot{}, err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	s := api.VolumeSnapshot{
		Volume: volume, ID: fmt.Sprintf("s%d", len(m.taken)+1), Node: v.Node, Created: Epoch, SizeBytes: v.SizeBytes, Live: len(v.UsedBy) > 0, Reason: why,
	}
	m.taken = append(m.taken, snapshot{s, []byte("tar of " + volume)})
	return s, nil
}

func (m *Volumes) find(volume, id string) (snapshot, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, s := range slices.Backward(m.taken) {
		if s.Volume == volume && (id == "" || s.ID == id) {
			return s, nil
		}
	}
	return snapshot{}, holdfast.Errorf(holdfast.ErrNotFound, "volume %s has no snapshot %s on this node", volume, id)
}

// Restore implements server.Volumes.
func (m *Volumes) Restore(ctx context.Context, volume, id string) (api.VolumeSnapshot, error) {
	v, err := m.Get(ctx, volume)
	if err == nil && len(v.UsedBy) > 0 {
		return api.VolumeSnapshot{}, holdfast.Errorf(holdfast.ErrConflict, "volume %s is in use by %s; scale its service to 0 first", volume, v.UsedBy[0])
	}
	s, err := m.find(volume, id)
	return s.VolumeSnapshot, err
}

// RemoveSnapshot implements server.Volumes.
func (m *Volumes) RemoveSnapshot(_ context.Context, volume, id string) error {
	if _, err := m.find(volume, id); err != nil {
		return err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.taken = slices.DeleteFunc(m.taken, func(s snapshot) bool { return s.Volume == volume && s.ID == id })
	return nil
}

// Export implements server.Volumes.
func (m *Volumes) Export(ctx context.Context, volume, id string, w io.Writer) error {
	text := []byte("tar of " + volume)
	if id == "" {
		if _, err := m.Get(ctx, volume); err != nil {
			return err
		}
	} else {
		s, err := m.find(volume, id)
		if err != nil {
			return err
		}
		text = s.data
	}
	_, err := w.Write(text)
	return err
}

// Import implements server.Volumes.
func (m *Volumes) Import(ctx context.Context, volume string, r io.Reader) (api.VolumeInfo, error) {
	if _, err := m.Get(ctx, volume); err == nil {
		return api.VolumeInfo{}, holdfast.Errorf(holdfast.ErrConflict, "volume %s exists", volume)
	}
	n, err := io.Copy(io.Discard, r)
	v := api.VolumeInfo{Name: volume, SizeBytes: n, Created: Epoch}
	m.Add(v)
	return v, err
}

// Survey implements server.Volumes: the node has every path.
func (m *Volumes) Survey(_ context.Context, paths []string) (holdfast.PathSurvey, error) {
	states := map[string]holdfast.PathState{}
	for _, path := range paths {
		states[path] = holdfast.PathPresent
	}
	return holdfast.PathSurvey{"n1": states}, nil
}
