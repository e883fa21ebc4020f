package nethttp

import (
	"net/http"
	"testing"
)

func TestHeldBytes(t *testing.T) {
	for _, tc := range []struct {
		version      int
		method       string
		length, want int64
	}{
		{1, http.MethodPost, 1000, 0},
		{2, http.MethodPost, 1000, 1000},
		{2, http.MethodGet, -1, streamWindow},
		{3, http.MethodGet, -1, 0},
		{3, http.MethodPost, -1, streamWindow},
		{3, http.MethodPost, 1 << 30, streamWindow},
	} {
		if got := heldBytes(&http.Request{ProtoMajor: tc.version, Method: tc.method, ContentLength: tc.length}); got != tc.want {
			t.Errorf("HTTP/%d %s of length %d: %d bytes, want %d", tc.version, tc.method, tc.length, got, tc.want)
		}
	}
}
