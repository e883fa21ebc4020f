package netlab

import (
	"context"
	_ "embed"
	"time"
)

//go:embed sshd.sh
var sshdScript string

// StartSSHD makes the node look like an empty server that Holdfast can be installed on, until it is
// powered off. The node gets its own /etc, /home, /run, /usr/local/bin and /var/lib, and runs the real
// sshd and sudo. The users root, ada (sudo without a password) and bob (sudo with the password "secret")
// accept the public key in keyFile.
//
// A script stands in for systemctl and journalctl. Machine has the real ones.
func (n *Node) StartSSHD(keyFile string) {
	n.T.Helper()
	n.must("sh", "-ec", sshdScript, "sh", n.Dir, n.Name, keyFile, n.CgroupParent())
	n.Eventually(time.Minute, "sshd listens", func() error {
		conn, err := n.Dial(context.Background(), "tcp", "127.0.0.1:22")
		if err != nil {
			return err
		}
		return conn.Close()
	})
}
