package kubepod

import (
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/kube/render"
)

// A member that went on with an empty enrollment of its own would found a second cluster.
func TestAMemberWithoutCredentialsObeysOnlyTheInstaller(t *testing.T) {
	defer func(dir, file string) { credentialsDir, enrollmentFile = dir, file }(credentialsDir, enrollmentFile)
	for name, c := range map[string]struct {
		enrollment string // "" if the installer writes none
		damaged    bool   // it has credentials that cannot be read
		want       *render.Enrollment
	}{
		"no installer":           {},
		"told to found":          {enrollment: `{}`, want: &render.Enrollment{}},
		"told to join":           {enrollment: `{"Join": "10.0.0.1:7443", "Token": "t"}`, want: &render.Enrollment{Join: "10.0.0.1:7443", Token: "t"}},
		"a truncated enrollment": {enrollment: `{"Join": "10.`},
		"damaged credentials":    {enrollment: `{}`, damaged: true},
	} {
		credentialsDir, enrollmentFile = t.TempDir(), filepath.Join(t.TempDir(), "enrollment.json")
		files := map[string]string{}
		if c.enrollment != "" {
			files[enrollmentFile] = c.enrollment
		}
		if c.damaged {
			for _, file := range []string{cluster.RootFile, cluster.CertFile, cluster.KeyFile} {
				files[filepath.Join(credentialsDir, file)] = "damaged"
			}
		}
		for path, text := range files {
			if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		synctest.Test(t, func(t *testing.T) {
			await := func() (render.Enrollment, error) {
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()
				return pod{log: slog.New(slog.DiscardHandler)}.awaitEnrollment(ctx)
			}
			if got, err := await(); (err == nil) != (c.want != nil) || err == nil && got != *c.want {
				t.Errorf("%s: got %+v, %v", name, got, err)
			}
			if got, err := await(); err == nil { // as after its removal from the cluster
				t.Errorf("%s: the enrollment %+v was used twice", name, got)
			}
		})
	}
}
