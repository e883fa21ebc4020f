package server_test

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/holdfast/holdfast/internal/server/servertest"
	"github.com/holdfast/holdfast/pkg/api"
)

// rawGets requests the routes that have no client method.
func rawGets(t *testing.T, c *api.Client) {
	t.Helper()
	for path, want := range map[string]string{"/v1/metrics": "holdfast_test 1", api.MetricsTargetsPath: "[", "/v1/apps/none/services": "no app", "/openapi.json": "3.1.0"} {
		if got := rawGet(t, c, path); !strings.Contains(got, want) {
			t.Errorf("GET %s gave %.200s", path, got)
		}
	}
}

func rawGet(t *testing.T, c *api.Client, path string) string {
	t.Helper()
	hc := http.Client{Transport: &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return (&net.Dialer{}).DialContext(ctx, "unix", c.Socket())
	}}}
	defer hc.CloseIdleConnections()
	resp, err := hc.Get("http://agent" + path)
	check(t, err)
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	check(t, err)
	return string(text)
}

type document struct {
	OpenAPI    string
	Paths      map[string]map[string]json.RawMessage
	Components struct{ Schemas map[string]json.RawMessage }
}

func readDocument(t *testing.T, c *api.Client) document {
	t.Helper()
	var d document
	check(t, json.Unmarshal([]byte(rawGet(t, c, "/openapi.json")), &d))
	return d
}

// operations lists the documented operations as net/http patterns.
func operations(t *testing.T, c *api.Client) []string {
	t.Helper()
	var out []string
	for path, methods := range readDocument(t, c).Paths {
		for m := range methods {
			out = append(out, strings.ToUpper(m)+" "+path)
		}
	}
	slices.Sort(out)
	return out
}

// A client that writes its whole body before reading still learns why the upload was refused.
func TestRefusedUploadGetsResponse(t *testing.T) {
	a := servertest.Start(t)
	a.Volumes.Add(api.VolumeInfo{Name: "there"})
	conn, err := net.Dial("unix", a.Client.Socket())
	check(t, err)
	defer conn.Close()
	const size = 8 << 20 // more than the kernel and net/http will buffer
	fmt.Fprintf(conn, "POST /v1/volumes/there/import HTTP/1.1\r\nHost: agent\r\nContent-Length: %d\r\n\r\n", size)
	if _, err := conn.Write(make([]byte, size)); err != nil {
		t.Fatalf("write a body that is refused: %v", err)
	}
	resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
	check(t, err)
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	check(t, err)
	if resp.StatusCode != http.StatusConflict || !strings.Contains(string(text), "exists") {
		t.Errorf("the answer is %d %s", resp.StatusCode, text)
	}
}
