// Package npmtest provides npm for tests on machines that have Node.js but no npm. Only tests
// import it, and it imports nothing from this module.
package npmtest

import (
	"bytes"
	"crypto/sha512"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"

	"github.com/holdfast/holdfast/test/testenv"
)

// npm's own tarball is self-contained, while Debian's package pulls in about 300 others.
const (
	version = "10.9.4"
	tarball = "https://registry.npmjs.org/npm/-/npm-" + version + ".tgz"
	digest  = "OnUG836FwboQIbqtefDNlyR0gTHzIfwRfE3DuiNewBvnMnWEpB0VEXwBlFVgqpNzIgYo/MHh3d2Hel/pszapAA==" // SHA-512
)

// OnPath makes sure that npm is on PATH. If the machine has none, it downloads npm once and caches
// it. It fails the test if Node.js is missing. Parallel tests may call it.
func OnPath(t testing.TB) {
	t.Helper()
	testenv.Program(t, "node")
	if err := extendPath(); err != nil {
		t.Fatalf("npm: %v", err)
	}
}

var extendPath = sync.OnceValue(func() error {
	if _, err := exec.LookPath("npm"); err == nil {
		return nil
	}
	dir, err := installed()
	if err != nil {
		return err
	}
	return os.Setenv("PATH", dir+string(filepath.ListSeparator)+os.Getenv("PATH"))
})

// installed returns the cached directory that contains npm, installing it if needed.
func installed() (string, error) {
	cache, err := os.UserCacheDir()
	if err != nil {
		return "", err
	}
	cache = filepath.Join(cache, "holdfast-test")
	dir := filepath.Join(cache, "npm-"+version)
	if _, err := os.Stat(dir); err == nil {
		return dir, nil
	}
	if err := os.MkdirAll(cache, 0o755); err != nil {
		return "", err
	}
	making, err := os.MkdirTemp(cache, "npm")
	if err != nil {
		return "", err
	}
	defer os.RemoveAll(making)
	if err := download(making); err != nil {
		return "", err
	}
	program := filepath.Join("package", "bin", "npm-cli.js")
	err = os.Chmod(filepath.Join(making, program), 0o755)
	if err == nil {
		err = os.Symlink(program, filepath.Join(making, "npm"))
	}
	if err == nil {
		err = os.Rename(making, dir)
	}
	if errors.Is(err, fs.ErrExist) { // another process installed it first
		err = nil
	}
	return dir, err
}

// download unpacks npm's tarball into dir.
func download(dir string) error {
	resp, err := http.Get(tarball)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	data, err := io.ReadAll(resp.Body)
	if err != nil {
		return fmt.Errorf("download %s: %w", tarball, err)
	}
	if sum := sha512.Sum512(data); base64.StdEncoding.EncodeToString(sum[:]) != digest {
		return fmt.Errorf("%s is not what it was", tarball)
	}
	untar := exec.Command("tar", "-xz", "-C", dir)
	untar.Stdin = bytes.NewReader(data)
	if out, err := untar.CombinedOutput(); err != nil {
		return fmt.Errorf("unpack %s: %w: %s", tarball, err, out)
	}
	return nil
}
