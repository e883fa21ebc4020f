package build

import (
	"cmp"
	"runtime"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// arch returns the architecture to build for.
func (b *builder) arch() string { return cmp.Or(b.Arch, runtime.GOARCH) }

// checkHost returns ErrUnsupported if a hostOS/hostArch machine cannot build src for linux/arch.
// mmdebstrap and npm install packages for the machine that they run on.
func checkHost(src holdfast.ImageSource, hostOS, hostArch, arch string) error {
	if hostOS == "linux" && hostArch == arch || src.Debian == nil && src.Node == nil {
		return nil
	}
	key := "x-holdfast.debian"
	if src.Node != nil {
		key = "x-holdfast.node"
	}
	return holdfast.Errorf(holdfast.ErrUnsupported,
		"%s needs Linux on the cluster's architecture (linux/%s), and this machine is %s/%s: use a Dockerfile, or deploy from such a machine",
		key, arch, hostOS, hostArch)
}

// dockerPlatform returns the platform to request from a Dockerfile builder, or "" if its default is
// right. On other systems the builder runs in a virtual machine, whose architecture is unknown.
func dockerPlatform(hostOS, hostArch, arch string) string {
	if hostOS == "linux" && hostArch == arch {
		return ""
	}
	return "linux/" + arch
}
