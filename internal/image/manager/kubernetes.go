package manager

import (
	"context"
	"errors"
	"net/http"
	"regexp"
	"strings"

	"github.com/holdfast/holdfast/internal/image"
	"github.com/holdfast/holdfast/internal/kube/engine"
	"github.com/holdfast/holdfast/pkg/api"
)

// Inspect implements engine.Images.
func (m *Manager) Inspect(ctx context.Context, ref string, files ...string) (image.Image, image.Details, error) {
	img, err := m.pull(ctx, ref, "", image.Auth{}, nil)
	if err != nil {
		return img, image.Details{}, err
	}
	details, err := m.store.Inspect(ref, files...)
	return img, details, err
}

// PushAs implements engine.Images.
func (m *Manager) PushAs(ctx context.Context, ref, name string) error {
	if err := m.store.Tag(ctx, ref, name); err != nil {
		return err
	}
	return errors.Join(m.Push(ctx, name, api.RegistryAuth{}, func(api.PullProgress) {}), m.store.Remove(ctx, name))
}

var byDigest = regexp.MustCompile(`^/v2/([a-z0-9-]+/(manifests|blobs)/sha256:[0-9a-f]{64})?$`)

// ByDigest serves the images of releases to container runtimes, without authentication. It lists nothing and resolves no tags, so a
// client must know a digest.
func (m *Manager) ByDigest() http.Handler {
	registry := m.store.ReadOnly()
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !byDigest.MatchString(r.URL.Path) {
			http.NotFound(w, r)
			return
		}
		for _, ref := range imagesOf(m.state.Snapshot()) { // a node may be faster than Replicate
			if strings.HasPrefix(r.URL.Path, "/v2/"+engine.RepositoryName(ref)+"/") {
				_ = m.settle(r.Context(), ref) // Replicate logs the error
			}
		}
		registry.ServeHTTP(w, r)
	})
}
