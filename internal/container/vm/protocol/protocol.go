// Package protocol defines the calls that a node makes to the init process of a virtual machine.
//
// Each call has its own stream. The caller sends a request, then its input, then an empty input frame. The guest sends output and then a
// response. The caller cancels a call by closing the stream. A frame is a one-byte kind, a four-byte big-endian length and the payload.
//
// The guest is untrusted: it cannot start a call, and its frames are bounded. Virtual machines outlive upgrades, so changes must be
// backward compatible.
//
// May import only package holdfast, sys/sockdiag, container and libraries.
package protocol

import (
	"io"
	"math"
	"net"
	"net/netip"
	"syscall"
	"time"

	"github.com/hashicorp/yamux"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/internal/sys/sockdiag"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Socket is the abstract Unix socket, in the sandbox's network namespace, on which the shim relays calls to the guest.
const Socket = "@holdfast-vm"

// Op is the operation of a call.
type Op string

// Operations, with the fields of Request and Response that they use.
const (
	Start        Op = "start"        // start Spec on Network as MainProcess
	Exec         Op = "exec"         // start Exec; returns Process
	Wait         Op = "wait"         // stream the output of Process; returns ExitCode and OOM. Canceling kills an Exec.
	Input        Op = "input"        // copy the call's input to Process, and close its standard input
	Signal       Op = "signal"       // send Signal to Process
	Resize       Op = "resize"       // set the terminal of Process to Rows and Cols
	Stats        Op = "stats"        // returns Stats
	Clock        Op = "clock"        // add Duration to the wall clock; returns Time
	Pending      Op = "pending"      // returns Count of connections that have waited less than Duration for a response
	Initializing Op = "initializing" // returns Initializing
	UDPPorts     Op = "udp-ports"    // returns Ports
	Abort        Op = "abort"        // abort the TCP connections in Connections
	Pack         Op = "pack"         // output Path as a tar archive
	Unpack       Op = "unpack"       // unpack the call's input, a tar archive, into Path
)

// MainProcess is the number of the container's main process.
const MainProcess = 0

// Request holds the arguments of a call.
type Request struct {
	Op          Op                  `json:"op"`
	Spec        *container.Spec     `json:"spec,omitempty"`
	Network     *Network            `json:"network,omitempty"` // nil: loopback only
	Exec        *container.ExecSpec `json:"exec,omitempty"`
	Process     int                 `json:"process,omitempty"`
	Signal      syscall.Signal      `json:"signal,omitempty"`
	Rows        uint16              `json:"rows,omitempty"`
	Cols        uint16              `json:"cols,omitempty"`
	Duration    time.Duration       `json:"duration,omitempty"`
	Path        string              `json:"path,omitempty"`
	Connections []sockdiag.Conn     `json:"connections,omitempty"`
}

// Response holds the results of a call.
type Response struct {
	Err          *holdfast.WireError `json:"err,omitempty"`
	Process      int                 `json:"process,omitempty"`
	ExitCode     uint8               `json:"exitCode,omitempty"`
	OOM          bool                `json:"oom,omitempty"`
	Stats        container.Stats     `json:"stats,omitzero"`
	Time         time.Time           `json:"time,omitzero"`
	Count        int                 `json:"count,omitempty"`
	Initializing bool                `json:"initializing,omitempty"`
	Ports        []uint16            `json:"ports,omitempty"`
}

// Network is the IPv4 configuration of the sandbox's interface, which the guest takes over.
type Network struct {
	MAC       net.HardwareAddr                `json:"mac"`
	MTU       int                             `json:"mtu"`
	Addrs     []*net.IPNet                    `json:"addrs"`
	Routes    []Route                         `json:"routes"`
	Neighbors map[netip.Addr]net.HardwareAddr `json:"neighbors"`
}

// Route is a route through an on-link gateway.
type Route struct {
	Dst     *net.IPNet `json:"dst"`
	Gateway net.IP     `json:"gateway"`
	Src     net.IP     `json:"src,omitempty"`
}

// MountsDir holds the sources of the container's bind mounts, in the outer container and in the guest. It is also their virtiofs tag.
const MountsDir = "/mounts"

// The guest's disks.
const (
	ScratchDisk = "/dev/vda" // an empty ext4 file system for the writable layer
	ImageDisk   = "/dev/vdb" // Rootfs.EROFS, if the container has one
)

// MuxConfig configures the multiplexer on the serial port. It has no timeouts, because a VM may be paused for any length of time.
func MuxConfig() *yamux.Config {
	c := yamux.DefaultConfig()
	c.EnableKeepAlive, c.StreamOpenTimeout, c.StreamCloseTimeout, c.ConnectionWriteTimeout = false, 0, 0, math.MaxInt64
	c.AcceptBacklog, c.LogOutput = 32, io.Discard
	return c
}
