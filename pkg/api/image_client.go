package api

import (
	"context"
	"io"
	"net/http"
	"strconv"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Pull fetches an image if opt.Policy requires it. It calls progress, which must not be nil, for each step.
func (c *Client) Pull(ctx context.Context, ref string, opt PullOptions, progress func(PullProgress)) (Image, error) {
	body := struct {
		Ref string `json:"ref"`
		PullOptions
	}{ref, opt}
	for p, err := range stream[PullProgress](ctx, c, call{method: http.MethodPost, path: apiPath("images", "pull"), json: body}) {
		if err != nil {
			return Image{}, err
		}
		progress(p)
		if p.Image != nil {
			return *p.Image, nil
		}
	}
	return Image{}, holdfast.Errorf(holdfast.ErrUnavailable, "pull %s: the agent stopped before the pull finished", ref)
}

// Push uploads an image to the registry in its name. It calls progress, which must not be nil, for each step.
func (c *Client) Push(ctx context.Context, ref string, auth RegistryAuth, progress func(PullProgress)) error {
	body := struct {
		Ref  string       `json:"ref"`
		Auth RegistryAuth `json:"auth,omitzero"`
	}{ref, auth}
	done := false
	for p, err := range stream[PullProgress](ctx, c, call{method: http.MethodPost, path: apiPath("images", "push"), json: body}) {
		if err != nil {
			return err
		}
		progress(p)
		done = p.Phase == "done"
	}
	if !done {
		return holdfast.Errorf(holdfast.ErrUnavailable, "push %s: the agent stopped before the push finished", ref)
	}
	return nil
}

// Import uploads an image archive and names it ref. An empty ref keeps the name in the archive. For hold, see
// PullOptions.Hold.
func (c *Client) Import(ctx context.Context, ref string, hold bool, r io.Reader) (Image, error) {
	return get[Image](ctx, c, call{
		method: http.MethodPost, path: apiPath("images", "import"),
		query: values("ref", ref, "hold", flag(hold)), raw: r, rawType: ContentTypeTar,
	})
}

// Tag adds a name to the image ref.
func (c *Client) Tag(ctx context.Context, ref, name string) error {
	return c.send(ctx, call{method: http.MethodPost, path: apiPath("images", "tag"), json: map[string]string{"ref": ref, "name": name}})
}

// Images lists the node's images.
func (c *Client) Images(ctx context.Context) ([]Image, error) {
	return get[[]Image](ctx, c, call{method: http.MethodGet, path: apiPath("images")})
}

// Image returns one image, or ErrNotFound.
func (c *Client) Image(ctx context.Context, ref string) (Image, error) {
	return get[Image](ctx, c, call{method: http.MethodGet, path: apiPath("images", "inspect"), query: values("ref", ref)})
}

// RemoveImage removes an image name and any content that is then unused. It returns ErrConflict if a retained release
// uses the image.
func (c *Client) RemoveImage(ctx context.Context, ref string) error {
	return c.send(ctx, call{method: http.MethodDelete, path: apiPath("images"), query: values("ref", ref)})
}

// PruneImages removes images that no retained release uses. Unless all is set, it keeps images that a user named.
func (c *Client) PruneImages(ctx context.Context, all bool) (Pruned, error) {
	return get[Pruned](ctx, c, call{method: http.MethodPost, path: apiPath("images", "prune"), query: values("all", strconv.FormatBool(all))})
}
