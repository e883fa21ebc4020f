package gatewayproc

import (
	"errors"
	"net"
	"net/http"
	"os"
	"testing"
)

// A gateway of a build without rate reports is detected, and its error response is not forwarded.
func TestAGatewayThatTellsNothingIsNoticed(t *testing.T) {
	cfg := Config{RunDir: t.TempDir()}
	if err := os.MkdirAll(cfg.Home().own(), 0o700); err != nil {
		t.Fatal(err)
	}
	ln, err := net.Listen("unix", cfg.Home().Socket())
	if err != nil {
		t.Fatal(err)
	}
	other := &http.Server{Handler: http.NotFoundHandler()}
	defer other.Close()
	go other.Serve(ln)
	s := RateSharer{Gateway: cfg.Client()}
	if err := s.sendAll(t.Context()); !errors.Is(err, errNoRateReports) {
		t.Errorf("got %v", err)
	}
}
