package filter

import (
	"net/http"
	"reflect"
	"testing"

	"github.com/holdfast/holdfast/internal/gateway/message"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func TestEditsCoverOtherSpellings(t *testing.T) {
	h := http.Header{"X_admin": {"1"}, "X_role": {"admin"}, "X_other": {"1"}}
	newEdits(&holdfast.HeaderEdits{Remove: []string{"X-Admin"}, Set: map[string]string{"X-Role": "guest"}}).apply(message.HTTP(h))
	if want := (http.Header{"X-Role": {"guest"}, "X_other": {"1"}}); !reflect.DeepEqual(h, want) {
		t.Errorf("got %v, want %v", h, want)
	}
}
