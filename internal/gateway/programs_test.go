package gateway

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/test/testenv"
)

// TestCurlModes runs curl in each of its modes. Browsers are tested in test/e2e.
func TestCurlModes(t *testing.T) {
	testenv.Program(t, "curl")
	r, port := newRig(t, nil), testenv.Port(t)
	r.deploy(1, httpSpec(port))
	content := bytes.Repeat([]byte("0123456789"), 50_000)
	r.serve(1, port, http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		if req.Method == http.MethodGet {
			http.ServeContent(w, req, "file.txt", time.Unix(1e9, 0), bytes.NewReader(content))
			return
		}
		n, err := io.Copy(io.Discard, req.Body)
		fmt.Fprintf(w, "%s %d %v %v", req.Method, n, req.TransferEncoding, err)
	}))
	file := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(file, content, 0o600); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct{ args, want string }{
		{"", string(content) + " 1.1 200"},
		{"--http2-prior-knowledge", string(content) + " 2 200"},
		{"--http2", string(content) + " 1.1 200"}, // Upgrade: h2c is ignored
		{"--http1.0", string(content) + " 1 200"},
		{"-r 10-14", "01234 1.1 206"},
		{"--http2-prior-knowledge -r 499995-", "56789 2 206"},
		{"-r 600000-", "invalid range: failed to overlap\n 1.1 416"},
		{"-I -o /dev/null", " 1.1 200"},
		{"-z 20200101", " 1.1 304"},
		{"--upload-file " + file, "PUT 500000 [] <nil> 1.1 200"}, // of that size it waits for 100 Continue
		{"-H Expect:100-continue --data-binary @" + file, "POST 500000 [] <nil> 1.1 200"},
		{"-H Transfer-Encoding:chunked --data-binary @" + file, "POST 500000 [chunked] <nil> 1.1 200"},
		{"-H Transfer-Encoding:chunked -H Expect:100-continue --data-binary @" + file, "POST 500000 [chunked] <nil> 1.1 200"},
		{"--http2-prior-knowledge --upload-file " + file, "PUT 500000 [] <nil> 2 200"},
		{"--compressed --limit-rate 100M", string(content) + " 1.1 200"},
	} {
		args := append(strings.Fields(c.args), "-sS", "--max-time", "60", "-w", " %{http_version} %{response_code}", "http://"+r.addr+"/file")
		out, err := exec.CommandContext(t.Context(), "curl", args...).CombinedOutput()
		if err != nil || string(out) != c.want {
			t.Errorf("curl %s: %d bytes, %.100q, %v; want %d, %.100q", c.args, len(out), out, err, len(c.want), c.want)
		}
	}
}

// TestLoadPrograms runs wrk and h2load for a second. No request may fail.
func TestLoadPrograms(t *testing.T) {
	testenv.Program(t, "h2load")
	testenv.Program(t, "wrk")
	r, port := newRig(t, nil), testenv.Port(t)
	r.deploy(1, httpSpec(port))
	r.serve(1, port, text("hello"))
	url := "http://" + r.addr + "/"
	out, err := exec.CommandContext(t.Context(), "wrk", "-t1", "-c16", "-d1s", "--timeout", "30s", url).CombinedOutput()
	if err != nil || !regexp.MustCompile(`[1-9]\d* requests in`).Match(out) || bytes.Contains(out, []byte("Non-2xx")) || bytes.Contains(out, []byte("Socket errors")) {
		t.Errorf("wrk: %v: %s", err, out)
	}
	out, err = exec.CommandContext(t.Context(), "h2load", "-t1", "-c4", "-m16", "-n2000", url).CombinedOutput()
	if err != nil || !bytes.Contains(out, []byte("2000 succeeded, 0 failed, 0 errored")) {
		t.Errorf("h2load: %v: %s", err, out)
	}
}
