package command

import (
	"cmp"
	"runtime"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// GOOS returns this machine's operating system.
func (cli *CLI) GOOS() string { return cmp.Or(cli.OS, runtime.GOOS) }

// OnLinux reports whether this machine can be a node.
func (cli *CLI) OnLinux() bool { return cli.GOOS() == "linux" }

// AgentIsLocal reports whether commands go to an agent on this machine.
func (cli *CLI) AgentIsLocal() bool { return cli.OnLinux() && !cli.IsRemote() }

// NoEndpoint reports whether commands have nowhere to go: this system cannot run an agent, and
// neither a context nor a socket, which SSH may forward, is selected.
func (cli *CLI) NoEndpoint() bool {
	return !cli.OnLinux() && !cli.IsRemote() && cli.SocketPath() == DefaultSocket
}

// NeedsLinux returns the error for something that only a node can do.
func NeedsLinux(what string) error {
	return holdfast.Errorf(holdfast.ErrUnsupported, "%s needs Linux; on this system holdfast is a client of a remote cluster\n"+
		"  set up a server:          holdfast node add user@host\n"+
		"  use an existing cluster:  holdfast context add, then holdfast context use", what)
}
