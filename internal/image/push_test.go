package image

import (
	"errors"
	"math/rand/v2"
	"testing"

	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/validate"

	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/testenv"
)

// TestPush pushes an image to another store's registry and checks that no blob is sent twice.
func TestPush(t *testing.T) {
	testenv.Root(t)
	from, to := openStore(t, t.TempDir(), Options{}), openStore(t, t.TempDir(), Options{})
	source, host := serve(t, from), serve(t, to)
	big := make([]byte, 3<<20)
	rand.NewChaCha8([32]byte{}).Read(big) // incompressible, so that it is not sent in one piece
	push(t, source+"/web:1", imageOf(t, tarOf(t, map[string]string{"big": string(big)})))
	ref := host + "/team/web:2"
	if err := from.Tag(t.Context(), source+"/web:1", ref); err != nil {
		t.Fatal(err)
	}
	var sent int
	count := func(p Progress) {
		if p.Step == Uploading {
			sent++
		}
	}
	if err := from.Push(t.Context(), ref, Auth{}, count); err != nil {
		t.Fatal(err)
	}
	there, err := remote.Image(parse(t, ref))
	if err != nil {
		t.Fatal(err)
	}
	if err := validate.Image(there); err != nil {
		t.Error(err)
	}
	if sent == 0 {
		t.Error("no word of what was sent")
	}
	first := sent
	if err := from.Push(t.Context(), ref, Auth{}, count); err != nil || sent != first {
		t.Errorf("pushed again, %d of its parts were sent, %v", sent-first, err)
	}
}

func TestPushErrors(t *testing.T) {
	testenv.Root(t)
	s := openStore(t, t.TempDir(), Options{})
	host := serve(t, s)
	push(t, host+"/web:1", imageOf(t, tarOf(t, map[string]string{"a": "a"})))
	if err := s.Tag(t.Context(), host+"/web:1", LocalHost+"/shop/web"); err != nil {
		t.Fatal(err)
	}
	for ref, kind := range map[string]error{"absent:1": holdfast.ErrNotFound, LocalHost + "/shop/web": holdfast.ErrInvalid} {
		if err := s.Push(t.Context(), ref, Auth{}, nil); !errors.Is(err, kind) {
			t.Errorf("push %s: %v", ref, err)
		}
	}
}
