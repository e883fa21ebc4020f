// Package testenv assigns tests to the two tiers, and reserves ports for them.
//
// `make test` runs with -short and needs only Go and a base system. A test that needs more declares it with one of these
// functions, which skip it under -short. `make test-e2e` runs without -short. There an unmet requirement fails the test, so a
// broken setup cannot pass by skipping.
package testenv

import (
	"os"
	"os/exec"
	"testing"
)

// E2E skips the test under -short. The reason says what it needs, as in "downloads packages".
func E2E(t testing.TB, reason string) {
	t.Helper()
	if testing.Short() {
		t.Skipf("runs in make test-e2e: %s", reason)
	}
}

// Root declares that the test must run as root.
func Root(t testing.TB) {
	t.Helper()
	E2E(t, "needs root")
	if os.Geteuid() != 0 {
		t.Fatal("this test needs root: run make test-e2e as root, or skip it with -short")
	}
}

// Program declares that the test runs a program from a system package, and returns its path.
func Program(t testing.TB, name string) string {
	t.Helper()
	E2E(t, "needs "+name)
	path, err := exec.LookPath(name)
	if err != nil {
		t.Fatalf("%v: install it with make setup-test, or skip this test with -short", err)
	}
	return path
}
