package doctor

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/holdfast/holdfast/internal/volume/storage"
	"github.com/holdfast/holdfast/pkg/api"
)

func checkReplication(context.Context, Config) api.Check {
	c := api.Check{What: api.ReplicationCheck, Found: "are supported"}
	if lacking, advice := lacksForReplication("/"); len(lacking) > 0 {
		c.Found, c.Advice = "need "+strings.Join(lacking, ", "), strings.Join(advice, "; ")
	} else if !storage.CanGrow() {
		c.Found += ", but cannot grow without CAP_SYS_RESOURCE"
	}
	return c
}

// lacksForReplication returns what the machine at root lacks to mount a replicated volume, and the commands that add it.
func lacksForReplication(root string) (lacking, advice []string) {
	has := func(patterns ...string) bool {
		return slices.ContainsFunc(patterns, func(p string) bool { found, _ := filepath.Glob(filepath.Join(root, p)); return len(found) > 0 })
	}
	program := func(name string) bool { return has("sbin/"+name, "usr/*bin/"+name, "usr/local/*bin/"+name) }
	read := func(name string) string {
		text, _ := os.ReadFile(filepath.Join(root, name))
		return strings.TrimSpace(string(text))
	}
	need := func(present bool, what, command string) {
		if !present {
			lacking, advice = append(lacking, what), append(advice, command)
		}
	}
	need(has("dev/fuse"), "/dev/fuse", "modprobe fuse")
	need(has("dev/loop-control"), "/dev/loop-control", "modprobe loop")
	need(strings.Contains(read("proc/filesystems"), "ext4") || has("lib/modules/"+read("proc/sys/kernel/osrelease")+"/kernel/fs/ext4"), "ext4", "install a kernel with ext4")
	need(program("mkfs.ext4") && program("e2fsck") && program("resize2fs"), "e2fsprogs", "apt install e2fsprogs")
	return lacking, advice
}
