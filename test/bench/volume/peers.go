package main

import (
	"fmt"
	"path/filepath"
	"time"

	"github.com/holdfast/holdfast/test/netlab"
)

// Both peers keep three copies, without TLS or checksums. Each function returns a directory on nodes[0].

// qemuQuorum mounts ext4 on QEMU's quorum driver, with a local file and two NBD servers.
func qemuQuorum(t netlab.TB, nodes []*netlab.Node) string {
	var children string
	for i, n := range nodes {
		image := filepath.Join(n.DataDir(), "quorum.img")
		if n.Output("truncate", "-s", "8g", image); i == 0 {
			children = fmt.Sprintf(`{"driver": "file", "filename": %q}`, image)
			continue
		}
		n.Output("qemu-storage-daemon", "--daemonize", "--blockdev", "file,node-name=disk,filename="+image,
			"--nbd-server", "addr.type=inet,addr.port=10809,addr.host="+n.Address().String(), "--export", "nbd,id=disk,node-name=disk,writable=on")
		children += fmt.Sprintf(`, {"driver": "nbd", "export": "disk", "server": {"type": "inet", "host": %q, "port": "10809"}}`, n.Address())
	}
	n, dir := nodes[0], filepath.Join(nodes[0].DataDir(), "quorum")
	n.Output("sh", "-ec", `mkdir $0; touch $0.device
qemu-storage-daemon --daemonize --blockdev "$1" --export fuse,id=quorum,node-name=quorum,writable=on,mountpoint=$0.device
mkfs.ext4 -q -E nodiscard,lazy_journal_init=1 $0.device; mount -o loop,noinit_itable $0.device $0
losetup --direct-io=on $(findmnt -no SOURCE $0)`,
		dir, `{"driver": "quorum", "node-name": "quorum", "vote-threshold": 2, "read-pattern": "fifo", "children": [`+children+`]}`)
	t.Cleanup(func() { n.Output("umount", dir) }) // while the daemons still run
	return dir
}

// glusterFS mounts a replicated GlusterFS volume with its default settings.
func glusterFS(t netlab.TB, nodes []*netlab.Node) string {
	create := []string{"--mode=script", "volume", "create", "bench", "replica", "3"}
	for _, n := range nodes {
		n.Output("sh", "-ec", "for dir in /var/lib/glusterd /var/log/glusterfs /run/gluster; do mkdir -p $dir; mount -t tmpfs none $dir; done; glusterd --xlator-option management.glusterd-sockfile=/run/gluster/socket")
		create = append(create, n.Address().String()+":"+filepath.Join(n.DataDir(), "brick"))
	}
	n, dir := nodes[0], filepath.Join(nodes[0].DataDir(), "gluster")
	gluster := func(args ...string) {
		n.Eventually(time.Minute, fmt.Sprint("gluster ", args), func() error {
			if out, err := n.Command("gluster", append([]string{"--glusterd-sock=/run/gluster/socket"}, args...)...).CombinedOutput(); err != nil {
				return fmt.Errorf("%w: %s", err, out)
			}
			return nil
		})
	}
	for _, other := range nodes[1:] {
		gluster("peer", "probe", other.Address().String())
	}
	gluster(append(create, "force")...)
	gluster("volume", "start", "bench")
	n.Output("sh", "-ec", "mkdir $0; mount -t glusterfs $1:/bench $0", dir, n.Address().String())
	t.Cleanup(func() { n.Output("umount", dir) })
	return dir
}
