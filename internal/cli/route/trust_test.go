package route

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/holdfast/holdfast/test/testenv"
)

// Debian's own program takes the root up, in folders of the test's.
func TestTrustInstall(t *testing.T) {
	testenv.Program(t, "openssl")
	dir := t.TempDir()
	local, etc := filepath.Join(dir, "local"), filepath.Join(dir, "etc")
	if err := os.Mkdir(etc, 0o755); err != nil {
		t.Fatal(err)
	}
	cert := filepath.Join(dir, "c.pem")
	out, err := exec.Command("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes",
		"-days", "2", "-subj", "/CN=test", "-keyout", "/dev/null", "-out", cert).CombinedOutput()
	if err != nil {
		t.Fatalf("openssl: %v: %s", err, out)
	}
	root, err := os.ReadFile(cert)
	if err != nil {
		t.Fatal(err)
	}
	conf := filepath.Join(dir, "conf")
	if err := os.WriteFile(conf, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	s := trustStore{local, []string{"update-ca-certificates", "--certsconf", conf, "--localcertsdir", local, "--etccertsdir", etc, "--hooksdir", dir}}
	if _, err := s.install(t.Context(), root); err != nil {
		t.Fatal(err)
	}
	bundle, err := os.ReadFile(filepath.Join(etc, "ca-certificates.crt"))
	if err != nil || !strings.Contains(string(bundle), strings.TrimSpace(string(root))) {
		t.Errorf("the bundle lacks the root: %v", err)
	}
}
