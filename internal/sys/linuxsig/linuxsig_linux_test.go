package linuxsig

import (
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

func TestTableMatchesTheKernel(t *testing.T) {
	for sig := range syscall.Signal(66) {
		name := unix.SignalName(sig)
		if got := Name(sig); got != name {
			t.Errorf("Name(%d) = %q, want %q", sig, got, name)
		}
		if got, want := Number(name), unix.SignalNum(name); got != want {
			t.Errorf("Number(%q) = %d, want %d", name, got, want)
		}
	}
}
