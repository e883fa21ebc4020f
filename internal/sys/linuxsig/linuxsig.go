// Package linuxsig maps signal names to their numbers on Linux. The API carries those numbers, and
// a client's own may differ: SIGUSR1 is 10 on Linux and 30 on macOS.
//
// May import only the standard library.
package linuxsig

import (
	"slices"
	"syscall"
)

// names lists the signals in order, from number 1.
var names = []string{
	"SIGHUP", "SIGINT", "SIGQUIT", "SIGILL", "SIGTRAP", "SIGABRT", "SIGBUS", "SIGFPE",
	"SIGKILL", "SIGUSR1", "SIGSEGV", "SIGUSR2", "SIGPIPE", "SIGALRM", "SIGTERM", "SIGSTKFLT",
	"SIGCHLD", "SIGCONT", "SIGSTOP", "SIGTSTP", "SIGTTIN", "SIGTTOU", "SIGURG", "SIGXCPU",
	"SIGXFSZ", "SIGVTALRM", "SIGPROF", "SIGWINCH", "SIGIO", "SIGPWR", "SIGSYS",
}

// Number returns the signal with a name such as "SIGTERM", or 0 if there is none.
func Number(name string) syscall.Signal { return syscall.Signal(slices.Index(names, name) + 1) }

// Name returns the name of sig, or "" if it has none.
func Name(sig syscall.Signal) string {
	if sig < 1 || int(sig) > len(names) {
		return ""
	}
	return names[sig-1]
}
