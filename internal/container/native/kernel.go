//go:build linux

package native

import (
	"fmt"
	"sync"

	"golang.org/x/sys/unix"
)

// kernelVersion returns the running kernel's version, with 6.18 encoded as 6018.
var kernelVersion = sync.OnceValue(func() int {
	var u unix.Utsname
	if err := unix.Uname(&u); err != nil {
		return 0
	}
	var major, minor int
	if _, err := fmt.Sscanf(unix.ByteSliceToString(u.Release[:]), "%d.%d", &major, &minor); err != nil {
		return 0
	}
	return major*1000 + minor
})

const (
	kernelNeeded   = 5012 // mount_setattr
	kernelDetached = 6015 // overlayfs accepts detached mounts as layers
)

func detachedLayers() bool { return kernelVersion() >= kernelDetached }
