package control

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/store/mem"
)

func TestAnExternalSignalIsNotRedirectedToAnotherServer(t *testing.T) {
	private := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { t.Error("the redirect was followed") }))
	defer private.Close()
	source := httptest.NewServer(http.RedirectHandler(private.URL, http.StatusFound))
	defer source.Close()
	s, err := store.Open(t.Context(), mem.New())
	if err != nil {
		t.Fatal(err)
	}
	if _, err := Ask(t.Context(), s, "shop", source.URL, ""); err == nil || !strings.Contains(err.Error(), "302") {
		t.Errorf("got %v", err)
	}
}
