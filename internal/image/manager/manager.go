// Package manager manages a node's image store for the agent and the API: pulls, replication between
// nodes, garbage collection and the local registry.
package manager

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/holdfast/holdfast/internal/agent"
	"github.com/holdfast/holdfast/internal/compose"
	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/image"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Config configures a Manager.
type Config struct {
	NodeID    string
	Store     *image.Store
	State     *store.Store
	Transport http.RoundTripper // reaches other nodes by ID; nil if there is no way to
	Log       *slog.Logger
}

// Manager implements agent.Images and server.Images on the node's image store.
type Manager struct {
	node    string
	log     *slog.Logger
	serving atomic.Bool // the registry is listening
	settled sync.Map    // references that are stored here or in a registry

	store *image.Store
	state *store.Store
	pins  *pins
	peers func() []image.Peer // other nodes, tried before registries
	// members are the peers that may say which image a name means. A worker could otherwise replace the image of any app.
	members func() []image.Peer
}

// New returns the Manager of cfg.Store.
func New(cfg Config) *Manager {
	return &Manager{
		node: cfg.NodeID, log: cfg.Log, store: cfg.Store, state: cfg.State, pins: &pins{},
		peers: func() []image.Peer { return cfg.peers(false) }, members: func() []image.Peer { return cfg.peers(true) },
	}
}

// Ensure implements agent.Images.
func (m *Manager) Ensure(ctx context.Context, ref, policy string) (agent.Image, error) {
	img, err := m.pull(ctx, ref, policy, image.Auth{}, nil)
	if err != nil {
		return agent.Image{}, err
	}
	return agent.Image{Config: img.Config.Config, Rootfs: container.Rootfs{EROFS: img.EROFS, Dirs: img.Dirs}}, nil
}

// login returns auth or, if that is empty, the credentials from the agent's Docker configuration.
func login(ctx context.Context, ref string, auth image.Auth) (image.Auth, error) {
	if auth != (image.Auth{}) {
		return auth, nil
	}
	auth, err := image.Credentials(ctx, ref)
	if err != nil {
		return auth, fmt.Errorf("read the agent's registry credentials: %w", err)
	}
	return auth, nil
}

func (m *Manager) pull(ctx context.Context, ref, policy string, auth image.Auth, progress image.ProgressFunc) (image.Image, error) {
	return m.store.Pull(ctx, ref, image.PullOptions{
		Policy: policy, Progress: progress, Peers: m.peers(),
		Login: func(ctx context.Context) (image.Auth, error) { return login(ctx, ref, auth) },
	})
}

// Pull implements server.Images.
func (m *Manager) Pull(ctx context.Context, ref string, opt api.PullOptions, progress func(api.PullProgress)) (api.Image, error) {
	if opt.Policy != "always" {
		if err := m.store.AdoptName(ctx, ref, m.members()); err != nil {
			return api.Image{}, err
		}
	}
	img, err := m.pull(ctx, ref, opt.Policy, image.Auth(opt.Auth), func(p image.Progress) { progress(pullProgress(ref, p)) })
	if err == nil && opt.Hold {
		m.pins.add(img.Digest, m.store.Pin(img.Digest))
	}
	return m.view(img), err
}

// Push implements server.Images.
func (m *Manager) Push(ctx context.Context, ref string, auth api.RegistryAuth, progress func(api.PullProgress)) error {
	if err := m.store.AdoptName(ctx, ref, m.members()); err != nil {
		return err
	}
	known, err := login(ctx, ref, image.Auth(auth))
	if err != nil {
		return err
	}
	return m.store.Push(ctx, ref, known, func(p image.Progress) { progress(pullProgress(ref, p)) })
}

func pullProgress(ref string, p image.Progress) api.PullProgress {
	phase := map[image.Step]string{
		image.Resolving: "resolving", image.Waiting: "waiting", image.Downloading: "pulling", image.Retrying: "pulling",
		image.Unpacking: "unpacking", image.Importing: "unpacking", image.Building: "unpacking", image.Uploading: "pushing", image.Done: "done",
	}[p.Step]
	return api.PullProgress{Ref: ref, Layer: p.Layer, Phase: phase, Bytes: p.Current, Total: p.Total, Detail: p.Text}
}

// Import implements server.Images.
func (m *Manager) Import(ctx context.Context, ref string, hold bool, r io.Reader) (api.Image, error) {
	var names []string
	img, err := m.store.Import(ctx, r, ref, func(p image.Progress) {
		if p.Step == image.Done {
			names = append(names, p.Text)
		}
	})
	if err == nil && hold {
		m.pins.add(img.Digest, m.store.Pin(img.Digest))
	}
	for i := 0; i < len(names) && err == nil; i++ {
		if !image.IsUnnamed(names[i]) {
			err = m.store.ClaimName(ctx, names[i], m.members())
		}
	}
	view := m.view(img)
	view.Others = slices.DeleteFunc(names, func(name string) bool { return name == img.Ref })
	return view, err
}

// Tag implements server.Images.
func (m *Manager) Tag(ctx context.Context, ref, name string) error {
	if err := m.store.AdoptName(ctx, ref, m.members()); err != nil {
		return err
	}
	if err := m.store.Tag(ctx, ref, name); err != nil {
		return err
	}
	return m.store.ClaimName(ctx, name, m.members())
}

// Settle implements server.Images.
func (m *Manager) Settle(refs []string) {
	for _, ref := range refs {
		if _, digest, ok := strings.Cut(ref, "@"); ok {
			m.pins.drop(digest)
		}
	}
}

// List implements server.Images.
func (m *Manager) List(ctx context.Context) ([]api.Image, error) {
	all, err := m.store.List(ctx)
	if err != nil {
		return nil, err
	}
	used := m.used()
	views := make([]api.Image, 0, len(all))
	for _, img := range all {
		v := m.view(img)
		v.InUse = used.keeps(img.Ref, img.Digest)
		views = append(views, v)
	}
	return views, nil
}

// Get implements server.Images.
func (m *Manager) Get(ctx context.Context, ref string) (api.Image, error) {
	if err := m.store.AdoptName(ctx, ref, m.members()); err != nil {
		return api.Image{}, err
	}
	img, err := m.store.Get(ctx, ref)
	return m.view(img), err
}

// Remove implements server.Images.
func (m *Manager) Remove(ctx context.Context, ref string) error {
	img, err := m.store.Get(ctx, ref)
	if err != nil {
		return err
	}
	if m.used().keeps(img.Ref, img.Digest) {
		return holdfast.Errorf(holdfast.ErrConflict, "image %s: a retained release uses it; remove its app first (holdfast down)", ref)
	}
	return m.store.Remove(ctx, ref)
}

// Prune implements server.Images.
func (m *Manager) Prune(ctx context.Context, all bool) (api.Pruned, error) {
	used := m.used()
	p, err := m.store.Prune(ctx, func(ref, digest string) bool { return used.keeps(ref, digest) || !all && !image.IsUnnamed(ref) })
	return api.Pruned{Removed: p.Images, FreedBytes: p.Bytes}, err
}

func (m *Manager) view(img image.Image) api.Image {
	var size int64
	for _, l := range img.Layers {
		size += l.Size
	}
	return api.Image{
		Name: img.Ref, Digest: img.Digest, SizeBytes: size, Created: img.Created,
		Platform: img.Config.OS + "/" + img.Config.Architecture, Health: compose.ImageHealth(img.Config.Config),
		Volumes: slices.Sorted(maps.Keys(img.Config.Config.Volumes)), Env: img.Config.Config.Env, Architectures: img.Architectures,
	}
}

// imageUse is the set of images that releases in history reference: by digest, or by name if they have none.
type imageUse map[string]bool

func (m *Manager) used() imageUse {
	use := imageUse{}
	for _, ref := range imagesOf(m.state.Snapshot()) {
		if _, digest, ok := strings.Cut(ref, "@"); ok {
			ref = digest
		}
		use[ref] = true
	}
	return use
}

func (u imageUse) keeps(ref, digest string) bool { return u[digest] || u[ref] }
