package servertest

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"

	"github.com/holdfast/holdfast/internal/image"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Images holds images by name. Any name but one that starts with "absent" can be pulled.
type Images struct {
	mu     sync.Mutex
	images []api.Image
	held   []string
	pushed []string
	auths  map[string]api.RegistryAuth
	remote map[string]api.Image
}

// Publish sets the image that a pull of img.Name returns.
func (m *Images) Publish(img api.Image) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.remote == nil {
		m.remote = map[string]api.Image{}
	}
	m.remote[img.Name] = img
}

// Held lists the digests of images that are held, sorted.
func (m *Images) Held() []string {
	m.mu.Lock()
	defer m.mu.Unlock()
	slices.Sort(m.held)
	return slices.Compact(slices.Clone(m.held))
}

// Auth returns the credentials of the last pull of ref.
func (m *Images) Auth(ref string) api.RegistryAuth {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.auths[ref]
}

func (m *Images) hold(img api.Image, hold bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if hold {
		m.held = append(m.held, img.Digest)
	}
}

// Settle implements server.Images.
func (m *Images) Settle(refs []string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, ref := range refs {
		_, digest, _ := strings.Cut(ref, "@")
		m.held = slices.DeleteFunc(m.held, func(d string) bool { return d == digest })
	}
}

// Tag implements server.Images.
func (m *Images) Tag(ctx context.Context, ref, name string) error {
	img, err := m.Get(ctx, ref)
	if err != nil {
		return err
	}
	img.Name = name
	m.Add(img)
	return nil
}

// Add stores an image, replacing any of the same name.
func (m *Images) Add(img api.Image) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.images = append(slices.DeleteFunc(m.images, func(i api.Image) bool { return i.Name == img.Name }), img)
}

func digestOf(text string) string { return fmt.Sprintf("sha256:%x", sha256.Sum256([]byte(text))) }

// Pull implements server.Images.
func (m *Images) Pull(ctx context.Context, ref string, opt api.PullOptions, progress func(api.PullProgress)) (api.Image, error) {
	if img, err := m.Get(ctx, ref); opt.Policy != "always" && (err == nil || opt.Policy == "never") {
		m.hold(img, opt.Hold)
		return img, err
	}
	m.mu.Lock()
	if m.auths == nil {
		m.auths = map[string]api.RegistryAuth{}
	}
	m.auths[ref] = opt.Auth
	img, published := m.remote[ref]
	m.mu.Unlock()
	progress(api.PullProgress{Ref: ref, Phase: "resolve"})
	if len(ref) >= 6 && ref[:6] == "absent" {
		return api.Image{}, holdfast.Errorf(holdfast.ErrNotFound, "pull %s: the registry has no such image", ref)
	}
	for _, n := range []int64{512, 1024} {
		progress(api.PullProgress{Ref: ref, Layer: digestOf("layer"), Phase: "download", Bytes: n, Total: 1024})
	}
	if !published {
		img = api.Image{Name: ref, Digest: digestOf(ref), SizeBytes: 1024, Created: Epoch, Platform: "linux/amd64"}
	}
	m.Add(img)
	m.hold(img, opt.Hold)
	return img, nil
}

// Push implements server.Images. Registries refuse names that start with "absent".
func (m *Images) Push(ctx context.Context, ref string, auth api.RegistryAuth, progress func(api.PullProgress)) error {
	if _, err := m.Get(ctx, ref); err != nil {
		return err
	}
	if strings.HasPrefix(ref, "absent") {
		return holdfast.Errorf(holdfast.ErrInvalid, "push %s: the registry refuses it", ref)
	}
	progress(api.PullProgress{Ref: ref, Layer: digestOf("layer"), Phase: "pushing", Bytes: 1024, Total: 1024})
	progress(api.PullProgress{Ref: ref, Phase: "done"})
	m.mu.Lock()
	defer m.mu.Unlock()
	m.pushed = append(m.pushed, ref)
	return nil
}

// Pushed lists what was pushed.
func (m *Images) Pushed() []string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Clone(m.pushed)
}

// Import implements server.Images.
func (m *Images) Import(_ context.Context, ref string, hold bool, r io.Reader) (api.Image, error) {
	data, err := io.ReadAll(r)
	if err != nil {
		return api.Image{}, err
	}
	if len(data) == 0 {
		return api.Image{}, holdfast.Errorf(holdfast.ErrInvalid, "import %s: the tar is empty", ref)
	}
	img := api.Image{Name: ref, Digest: digestOf(string(data)), SizeBytes: int64(len(data)), Created: Epoch}
	m.Add(img)
	m.hold(img, hold)
	return img, nil
}

// List implements server.Images.
func (m *Images) List(context.Context) ([]api.Image, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	out := slices.Clone(m.images)
	slices.SortFunc(out, func(a, b api.Image) int { return cmp.Compare(a.Name, b.Name) })
	return out, nil
}

// Get implements server.Images.
func (m *Images) Get(_ context.Context, ref string) (api.Image, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, img := range m.images {
		if img.Name == ref || img.Digest == ref || img.Pinned() == ref {
			return img, nil
		}
	}
	return api.Image{}, holdfast.Errorf(holdfast.ErrNotFound, "no image %s", ref)
}

// Remove implements server.Images.
func (m *Images) Remove(ctx context.Context, ref string) error {
	img, err := m.Get(ctx, ref)
	if err != nil {
		return err
	}
	if img.InUse {
		return holdfast.Errorf(holdfast.ErrConflict, "image %s is needed by a release", ref)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.images = slices.DeleteFunc(m.images, func(i api.Image) bool {
		return i.Name == img.Name || strings.Contains(ref, "@") && i.Digest == img.Digest
	})
	return nil
}

// Prune implements server.Images.
func (m *Images) Prune(_ context.Context, all bool) (api.Pruned, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	p := api.Pruned{Removed: []string{}}
	m.images = slices.DeleteFunc(m.images, func(i api.Image) bool {
		if i.InUse || !all && !image.IsUnnamed(i.Name) {
			return false
		}
		p.Removed, p.FreedBytes = append(p.Removed, i.Name), p.FreedBytes+i.SizeBytes
		return true
	})
	return p, nil
}
