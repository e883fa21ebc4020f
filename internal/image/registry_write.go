package image

import (
	"context"
	"errors"
	"net/http"
	"strings"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// putManifest adds a pushed image, whose blobs must already be uploaded. It unpacks the image
// before acknowledging the push, so every listed image can run.
func (g *server) putManifest(w http.ResponseWriter, r *http.Request, rt route) error {
	data, err := readSmall(http.MaxBytesReader(w, r.Body, maxManifest+1))
	if err != nil {
		return apiErr(http.StatusRequestEntityTooLarge, "SIZE_INVALID", "read manifest: %v", err)
	}
	digest := digestOf(data)
	byDigest := digestPattern.MatchString(rt.arg)
	if byDigest && digest != rt.arg {
		return apiErr(http.StatusBadRequest, "DIGEST_INVALID", "manifest has digest %s", digest)
	}
	m, err := parseManifest(data, r.Header.Get("Content-Type"))
	if err != nil {
		return err
	}
	parsed, err := writableRef(r, rt)
	if err != nil {
		return err
	}
	if byDigest {
		parsed = Ref{} // part of an index, or to be tagged later
	}
	if err := g.acceptManifest(r.Context(), parsed, digest, data, m); err != nil {
		return err
	}
	w.Header().Set("Location", "/v2/"+rt.name+"/manifests/"+digest)
	w.Header().Set("Docker-Content-Digest", digest)
	w.WriteHeader(http.StatusCreated)
	return nil
}

func (g *server) acceptManifest(ctx context.Context, parsed Ref, digest string, data []byte, m manifest) error {
	s := g.store
	if m.image != nil {
		for _, d := range append([]v1.Descriptor{m.image.Config}, m.image.Layers...) {
			if !s.hasBlob(d.Digest.String()) {
				return apiErr(http.StatusNotFound, "MANIFEST_BLOB_UNKNOWN", "%s was not pushed", d.Digest)
			}
		}
	}
	release := s.pin(digest)
	defer release()
	if _, err := s.putBytes(ctx, data); err != nil {
		return err
	}
	_, err := s.assemble(ctx, parsed, digest, &reporter{})
	if parsed.Repo == "" && errors.Is(err, holdfast.ErrUnsupported) { // another platform's part of an index
		return s.syncBlobs()
	}
	if errors.Is(err, holdfast.ErrNotFound) {
		return apiErr(http.StatusNotFound, "MANIFEST_BLOB_UNKNOWN", "%v", err)
	}
	return err
}

// deleteManifest removes a tag, or an image by digest. It refuses to remove an image that also has
// names under another registry.
func (g *server) deleteManifest(w http.ResponseWriter, r *http.Request, rt route) error {
	parsed, err := writableRef(r, rt)
	if err != nil {
		return err
	}
	for _, name := range g.store.namesOf(parsed.Digest) {
		if !strings.HasPrefix(name, parsed.Host()+"/") {
			return apiErr(http.StatusForbidden, "DENIED", "%s is also tagged %s", parsed, name)
		}
	}
	if err := g.remove(r.Context(), parsed.String()); err != nil {
		return err
	}
	w.WriteHeader(http.StatusAccepted)
	return nil
}
