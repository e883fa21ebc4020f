package manager

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/image"
	"github.com/holdfast/holdfast/internal/monitor/warnings"
)

// The registry is optional, so another program on its port must not stop the agent.
func TestRegistryWaitsForItsPort(t *testing.T) {
	other, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer other.Close()
	images, err := image.Open(t.TempDir(), image.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer images.Close()
	reported, said := make(chan struct{}), &bytes.Buffer{}
	log := slog.New(slog.NewTextHandler(writer(func(p []byte) (int, error) {
		defer close(reported) // once
		return said.Write(p)
	}), nil))
	m, addr := New(Config{Store: images, Log: log}), other.Addr().String()
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error)
	go func() { ended <- m.ServeRegistry(ctx, addr, new(warnings.Set)) }()
	select {
	case <-reported:
	case err := <-ended:
		t.Fatalf("it ended: %v", err)
	}
	if !strings.Contains(said.String(), "--registry") {
		t.Errorf("it says %s", said)
	}
	other.Close()
	for {
		resp, err := http.Get("http://" + addr + "/v2/")
		if err == nil {
			resp.Body.Close()
			break
		}
		time.Sleep(10 * time.Millisecond)
	}
	cancel()
	if err := <-ended; !errors.Is(err, context.Canceled) {
		t.Errorf("it ended with %v", err)
	}
}

// The kernel lists closed sockets as root's. A client that closes right after its request must not
// count as root.
func TestAClosedSocketIsNobodys(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	conn, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	from, to := conn.LocalAddr().(*net.TCPAddr), l.Addr().(*net.TCPAddr)
	if uid, err := socketOwner(from, to); err != nil || uid != os.Geteuid() {
		t.Errorf("an open one is user %d's: %v", uid, err)
	}
	if uid, err := socketOwner(&net.TCPAddr{IP: net.IPv4(127, 0, 0, 2), Port: from.Port}, to); err == nil {
		t.Errorf("one with its port at another address is user %d's", uid)
	}
	conn.Close()
	if uid, err := socketOwner(from, to); err == nil {
		t.Errorf("a closed one is user %d's", uid)
	}
}

type writer func([]byte) (int, error)

func (w writer) Write(p []byte) (int, error) { return w(p) }
