package server

import (
	"cmp"
	"context"
	"io"
	"reflect"

	"github.com/danielgtaylor/huma/v2"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func (s *Server) routeImages() {
	const tag = "images"
	handle(s, operation("GET /v1/images", "list-images", tag, "List the node's images"),
		func(ctx context.Context, _ *struct{}) ([]api.Image, error) {
			all, err := s.cfg.Images.List(ctx)
			return filterVisible(ctx, all, func(c caller, i api.Image) bool { return c.seesImage(i.Name) }), err
		})
	handle(s, operation("GET /v1/images/inspect", "get-image", tag, "Get an image"),
		func(ctx context.Context, in *imageInput) (api.Image, error) {
			if err := s.mayUseImages(ctx, in.Ref); err != nil {
				return api.Image{}, err
			}
			return s.cfg.Images.Get(ctx, in.Ref)
		})
	handleStream(s, operation("POST /v1/images/pull", "pull-image", tag, "Pull an image; the last line describes it"), s.pull)
	handleStream(s, operation("POST /v1/images/push", "push-image", tag, "Push an image to its registry"), s.push)
	load := operation("POST /v1/images/import", "import-image", tag, "Import an image from a tar")
	load.RequestBody = bytesBody(api.ContentTypeTar, "docker save, OCI layout or root file system")
	handleRaw(s, load, s.response("The image", "application/json", reflect.TypeFor[api.Image]()), s.importImage)
	handle(s, operation("POST /v1/images/tag", "tag-image", tag, "Add a name to an image"),
		func(ctx context.Context, in *tagInput) (none, error) {
			auditFrom(ctx).setObject(in.Body.Name)
			c := callerIn(ctx)
			if err := cmp.Or(s.mayUseImages(ctx, in.Body.Ref), c.namesImage(in.Body.Name)); err != nil {
				return none{}, err
			}
			return none{}, s.cfg.Images.Tag(ctx, in.Body.Ref, in.Body.Name)
		})
	handle(s, operation("DELETE /v1/images", "remove-image", tag, "Remove an image name and unused content"),
		func(ctx context.Context, in *imageInput) (none, error) {
			return none{}, s.cfg.Images.Remove(ctx, in.Ref)
		})
	handle(s, operation("POST /v1/images/prune", "prune-images", tag, "Remove images that no retained release uses"),
		func(ctx context.Context, in *pruneInput) (api.Pruned, error) { return s.cfg.Images.Prune(ctx, in.All) })
}

type pruneInput struct {
	All bool `query:"all" doc:"Also remove named images; by default only old builds and unnamed images are removed"`
}

type imageInput struct {
	Ref string `query:"ref" required:"true" minLength:"1" doc:"Reference of the image"`
}

type pullInput struct {
	Body struct {
		Ref string `json:"ref" minLength:"1"`
		api.PullOptions
	}
}

type tagInput struct {
	Body struct {
		Ref  string `json:"ref" minLength:"1"`
		Name string `json:"name" minLength:"1" doc:"Name to add; it is moved from any image that has it"`
	}
}

func (s *Server) pull(ctx context.Context, in *pullInput, emit func(api.PullProgress) error) error {
	auditFrom(ctx).setObject(in.Body.Ref)
	if err := s.mayUseImages(ctx, in.Body.Ref); err != nil {
		return err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	img, err := s.cfg.Images.Pull(ctx, in.Body.Ref, in.Body.PullOptions, func(p api.PullProgress) {
		if err := emit(p); err != nil {
			cancel(err) // the client disconnected
		}
	})
	if err != nil {
		return err
	}
	return emit(api.PullProgress{Ref: in.Body.Ref, Phase: "done", Image: &img})
}

type pushInput struct {
	Body struct {
		Ref  string           `json:"ref" minLength:"1"`
		Auth api.RegistryAuth `json:"auth,omitzero" doc:"Registry credentials; defaults to the agent's Docker configuration"`
	}
}

func (s *Server) push(ctx context.Context, in *pushInput, emit func(api.PullProgress) error) error {
	auditFrom(ctx).setObject(in.Body.Ref)
	c := callerIn(ctx)
	if err := s.mayUseImages(ctx, in.Body.Ref); err != nil {
		return err
	}
	if c.scoped() && in.Body.Auth == (api.RegistryAuth{}) { // the agent's credentials could overwrite other apps' images
		return holdfast.Errorf(holdfast.ErrForbidden, "%s may not push with the agent's credentials: log in to the registry yourself (docker login)", c)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	return s.cfg.Images.Push(ctx, in.Body.Ref, in.Body.Auth, func(p api.PullProgress) {
		if err := emit(p); err != nil {
			cancel(err) // the client disconnected, possibly to cancel the push
		}
	})
}

type importInput struct {
	Ref  string `query:"ref" doc:"Name for the image; defaults to the name in the archive"`
	Hold bool   `query:"hold" doc:"Protect the image from garbage collection until a release uses it, for at most ten minutes"`
}

func (s *Server) importImage(ctx context.Context, in *importInput) (*huma.StreamResponse, error) {
	if err := callerIn(ctx).namesImage(in.Ref); err != nil {
		return nil, err
	}
	return uploadOf(func(ctx context.Context, tar io.Reader) (any, error) {
		return s.cfg.Images.Import(ctx, in.Ref, in.Hold, tar)
	}), nil
}

// filterVisible keeps the elements that the caller may see. The result is never nil, so that it encodes as [].
func filterVisible[T any](ctx context.Context, all []T, sees func(caller, T) bool) []T {
	c, out := callerIn(ctx), []T{}
	for _, v := range all {
		if sees(c, v) {
			out = append(out, v)
		}
	}
	return out
}
