package agent

import (
	"os"
	"testing"
)

// Only root can give files away. The tests that check owners declare that they need root.
func TestMain(m *testing.M) {
	if os.Geteuid() != 0 {
		chown = func(string, int, int) error { return nil }
	}
	os.Exit(m.Run())
}
