//go:build linux

package supervisor

import (
	"flag"
	"fmt"
	"io"
	"path/filepath"
	"strconv"

	"github.com/holdfast/holdfast/internal/container/native"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Config configures a supervisor. Zero fields take the documented defaults.
type Config struct {
	// Socket is the Unix socket to listen on. Default: supervisor.sock next to Runtime.RunDir.
	Socket string
	// LogFile is the log of a supervisor started by EnsureRunning. Default: supervisor.log in
	// Runtime.Dir.
	LogFile string
	// OCIDir holds the state of runc and crun containers. Default: oci next to Runtime.Dir.
	OCIDir string
	// Runtime configures the native runtime.
	Runtime native.Config
}

// Validate fills in the defaults and checks the configuration.
func (c *Config) Validate() error {
	if err := c.Runtime.Validate(); err != nil {
		return err
	}
	if c.Socket == "" {
		c.Socket = filepath.Join(filepath.Dir(c.Runtime.RunDir), "supervisor.sock")
	}
	if c.LogFile == "" {
		c.LogFile = filepath.Join(c.Runtime.Dir, "supervisor.log")
	}
	if c.OCIDir == "" {
		c.OCIDir = filepath.Join(filepath.Dir(c.Runtime.Dir), "oci")
	}
	const longest = 107 // sockaddr_un's path, without the trailing NUL
	if len(c.Socket) > longest || !filepath.IsAbs(c.Socket) {
		return holdfast.Errorf(holdfast.ErrInvalid, "supervisor: socket %q: want an absolute path of at most %d bytes", c.Socket, longest)
	}
	return nil
}

// Args encodes c as command-line arguments for Run.
func (c Config) Args() []string {
	r := c.Runtime
	args := []string{"--socket", c.Socket, "--oci-dir", c.OCIDir, "--dir", r.Dir, "--run", r.RunDir, "--cgroup-parent", r.CgroupParent}
	for _, n := range []struct {
		flag  string
		value uint32
	}{{"--id-base", r.IDBase}, {"--id-size", r.IDSize}, {"--id-ranges", r.IDRanges}} {
		args = append(args, n.flag, strconv.FormatUint(uint64(n.value), 10))
	}
	if r.HostUserNS {
		args = append(args, "--host-userns")
	}
	if r.BootID != "" {
		args = append(args, "--boot", r.BootID)
	}
	return args
}

// ParseArgs is the inverse of Config.Args.
func ParseArgs(args []string) (c Config, err error) {
	f := flag.NewFlagSet("supervisor", flag.ContinueOnError)
	f.SetOutput(io.Discard) // the caller reports the error
	f.StringVar(&c.Socket, "socket", "", "unix socket to listen on")
	f.StringVar(&c.OCIDir, "oci-dir", "", "directory of runc's and crun's state")
	f.StringVar(&c.Runtime.Dir, "dir", "", "directory of containers' state")
	f.StringVar(&c.Runtime.RunDir, "run", "", "directory of pipes and mount points")
	f.StringVar(&c.Runtime.CgroupParent, "cgroup-parent", "", "cgroup of all containers")
	f.StringVar(&c.Runtime.BootID, "boot", "", "override the machine's boot ID")
	f.BoolVar(&c.Runtime.HostUserNS, "host-userns", false, "disable user namespaces")
	id := func(to *uint32, name, usage string) {
		f.Func(name, usage, func(s string) error {
			n, err := strconv.ParseUint(s, 10, 32)
			*to = uint32(n)
			return err
		})
	}
	id(&c.Runtime.IDBase, "id-base", "first id that containers are mapped to")
	id(&c.Runtime.IDSize, "id-size", "number of ids per container")
	id(&c.Runtime.IDRanges, "id-ranges", "number of id ranges")
	if err := f.Parse(args); err != nil {
		return c, holdfast.Errorf(holdfast.ErrInvalid, "supervisor: %w", err)
	}
	if f.NArg() > 0 {
		return c, holdfast.Errorf(holdfast.ErrInvalid, "supervisor: argument %q", f.Arg(0))
	}
	if err := c.Validate(); err != nil {
		return c, fmt.Errorf("supervisor: %w", err)
	}
	return c, nil
}
