package console

import (
	"crypto/x509"
	"encoding/pem"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/holdfast/holdfast/internal/console"
)

func TestConsoleLeavesLoopbackOnlyWithTLS(t *testing.T) {
	for _, listen := range []string{":0", "0.0.0.0:0", "example.com:0"} {
		if _, _, err := (consoleOptions{listen: listen}).open(&console.Config{}); err == nil || !strings.Contains(err.Error(), "unencrypted") {
			t.Errorf("--listen %s: %v", listen, err)
		}
	}
	donor := httptest.NewTLSServer(nil) // its certificate is for 127.0.0.1 and example.com
	defer donor.Close()
	key, _ := x509.MarshalPKCS8PrivateKey(donor.TLS.Certificates[0].PrivateKey)
	file := filepath.Join(t.TempDir(), "pair.pem")
	pair := append(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: donor.Certificate().Raw}), pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key})...)
	if err := os.WriteFile(file, pair, 0o600); err != nil {
		t.Fatal(err)
	}
	var cfg console.Config
	l, base, err := consoleOptions{listen: "127.0.0.1:0", cert: file, key: file}.open(&cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	go http.Serve(l, console.New(cfg))
	for host, want := range map[string]int{"example.com": http.StatusOK, "evil.test": http.StatusForbidden} {
		r, _ := http.NewRequest(http.MethodGet, base, nil)
		r.Host, r.Header = host, http.Header{"Origin": {"https://" + host}}
		response, err := donor.Client().Do(r)
		if err != nil {
			t.Fatal(err)
		}
		if response.Body.Close(); response.StatusCode != want {
			t.Errorf("%s: %s", host, response.Status)
		}
	}
}
