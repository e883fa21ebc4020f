package server

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

func TestViewersSeeNoDigestsOfRouteSecrets(t *testing.T) {
	ref := holdfast.FileRef{Name: "key", Digest: "sha256:guessable"}
	route := holdfast.Route{
		BasicAuth: &holdfast.BasicAuth{Users: ref},
		Auth:      &holdfast.Auth{JWT: &holdfast.JWTAuth{Secret: &ref, KeySet: &ref}, APIKeys: &holdfast.APIKeyAuth{Keys: ref}},
	}
	for _, c := range []struct {
		role holdfast.Role
		want int
	}{{viewer, 0}, {deployer, 4}} { // the viewer first: its view must not change the original
		text, err := json.Marshal(caller{role: c.role}.redactRoute(route))
		if got := strings.Count(string(text), "guessable"); err != nil || got != c.want {
			t.Errorf("a %s sees %d digests, want %d: %s, %v", c.role, got, c.want, text, err)
		}
	}
}
