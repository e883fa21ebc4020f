//go:build linux

package native

import (
	"os"
	"path/filepath"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/holdfast/holdfast/internal/container"
)

// userNSProbe detects kernel support for user namespaces and overlays of ID-mapped layers. A failed
// probe is repeated for the next sandbox, since the cause may be temporary, such as a full disk.
type userNSProbe struct {
	mu            sync.Mutex
	works, warned bool
}

func (p *userNSProbe) ok(r *Runtime) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.works {
		return true
	}
	err := r.tryUserNS()
	if p.works = err == nil; !p.works && !p.warned {
		p.warned = true
		r.cfg.Log.Warn("user namespaces are unavailable: root in a container is root on the node", "reason", err)
	}
	return p.works
}

func (r *Runtime) tryUserNS() error {
	c, err := r.zygote.spawn(unix.CLONE_NEWUSER, "")
	if err != nil {
		return err
	}
	defer c.reap()
	if err := r.ids.mapIDs(c.pid, r.ids.base); err != nil {
		return err
	}
	userNS, err := c.openNamespace("user")
	if err != nil {
		return err
	}
	defer unix.Close(userNS)
	dir, err := os.MkdirTemp(r.cfg.Dir, ".probe")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	for _, name := range []string{"lower", "upper", "work"} {
		if err := os.Mkdir(filepath.Join(dir, name), 0o755); err != nil {
			return err
		}
	}
	overlay, _, err := r.makeRootfs(container.Rootfs{Dirs: []string{filepath.Join(dir, "lower")}}, dir, userNS)
	if err != nil {
		return err
	}
	return unix.Close(overlay)
}
