package cluster

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// upgrade is one run of cluster upgrade.
type upgrade struct {
	*command.CLI
	file    *os.File
	sum     string
	timeout time.Duration // for a node to come back
}

// upgraded is the result of upgrading one node.
type upgraded struct {
	Node string            `json:"node"`
	From string            `json:"from"` // version
	To   string            `json:"to"`
	Took holdfast.Duration `json:"took"` // 0 if the node already ran this build
}

// UpgradeCommand returns the command `holdfast cluster upgrade`.
func UpgradeCommand(cli *command.CLI) *cobra.Command {
	var binary string
	var timeout time.Duration
	cmd := &cobra.Command{
		Use: "upgrade [--binary FILE]", Short: "Upgrade holdfast on all nodes, one at a time", Args: command.Args(0, 0),
		Long: "Sends the binary to each node in turn: workers first, the leader last. Each agent replaces its\n" +
			"binary and re-executes; containers, connections and sessions are not interrupted. The upgrade moves\n" +
			"on when the node's agent and gateway run the new version and its replicas are as ready as before. It\n" +
			"stops at the first node that fails; run it again to resume. Versions may differ by one minor\n" +
			"release, and each build needs a distinct version. The previous binary is kept as FILE.previous.",
		Example: "  holdfast cluster upgrade                           to the binary that runs this command\n" +
			"  holdfast cluster upgrade --binary ./holdfast-1.5.0",
		RunE: func(cmd *cobra.Command, _ []string) error {
			u := upgrade{CLI: cli, timeout: timeout}
			if timeout < time.Second {
				return command.Usagef("--timeout %s: want at least 1s", timeout)
			}
			if binary == "" && !cli.OnLinux() {
				return command.Usagef("the nodes cannot run this %s program: name a Linux build with --binary", cli.GOOS())
			}
			var err error
			if u.file, err = os.Open(cmp.Or(binary, "/proc/self/exe")); err != nil {
				return command.Usagef("--binary: %s", err)
			}
			defer u.file.Close()
			done, err := u.run(cmd.Context())
			if cli.JSON {
				return errors.Join(err, cli.PrintJSON(append([]upgraded{}, done...)))
			}
			return err
		},
	}
	cmd.Flags().StringVar(&binary, "binary", "", "binary to install (default: this one)")
	cmd.Flags().DurationVar(&timeout, "timeout", 2*time.Minute, "how long to wait for each node")
	return cmd
}

func (u *upgrade) run(ctx context.Context) (done []upgraded, err error) {
	hash := sha256.New()
	if _, err := io.Copy(hash, u.file); err != nil {
		return nil, command.Usagef("--binary: %s", err)
	}
	u.sum = hex.EncodeToString(hash.Sum(nil))
	v, err := u.API().Cluster(ctx)
	if err != nil {
		return nil, err
	}
	nodes, away := upgradeOrder(v)
	for i, n := range nodes {
		one, err := u.node(ctx, n)
		if err != nil {
			left := ""
			if rest := nodes[i+1:]; len(rest) > 0 {
				left = "\n  not upgraded: " + nodeList(rest) + "; run the command again to resume"
			}
			return done, fmt.Errorf("upgrade node %s: %w%s", n.Name, err, left)
		}
		done = append(done, one)
		switch {
		case u.JSON:
		case one.Took == 0:
			u.Printf("%s  already runs %s\n", n.Name, one.To)
		default:
			u.Printf("%s  %s → %s, after %s\n", n.Name, one.From, one.To, time.Duration(one.Took).Round(100*time.Millisecond))
		}
	}
	if len(away) > 0 {
		return done, holdfast.Errorf(holdfast.ErrUnavailable, "dead nodes were not upgraded: %s; run the command again when they are back, or remove them", nodeList(away))
	}
	return done, nil
}

// upgradeOrder returns the live nodes in upgrade order, and the other nodes as away. Workers come
// first and the leader last.
func upgradeOrder(v api.ClusterView) (nodes, away []api.NodeView) {
	rank := func(n api.NodeView) int {
		switch {
		case n.ID == v.Leader:
			return 2
		case n.Status.Role != holdfast.RoleWorker:
			return 1
		}
		return 0
	}
	for _, n := range v.Nodes {
		if n.Status.Dead() {
			away = append(away, n)
			continue
		}
		nodes = append(nodes, n)
	}
	slices.SortFunc(nodes, func(a, b api.NodeView) int { return cmp.Or(rank(a)-rank(b), cmp.Compare(a.Name, b.Name)) })
	return nodes, away
}

func nodeList(nodes []api.NodeView) string {
	names := command.NamesOf(nodes, func(n api.NodeView) string { return n.Name })
	slices.Sort(names)
	return strings.Join(names, ", ")
}

// node upgrades one node and waits until it has recovered.
func (u *upgrade) node(ctx context.Context, n api.NodeView) (upgraded, error) {
	before, err := u.API().Build(ctx, n.ID)
	if err != nil {
		return upgraded{}, err
	}
	out := upgraded{Node: n.Name, From: before.Version, To: before.Version}
	if before.Sum == u.sum && before.Ready {
		return out, nil
	}
	ready, err := u.readyOn(ctx, n.ID)
	if err != nil {
		return out, err
	}
	begin := u.Now()
	if before.Sum != u.sum {
		if _, err := u.file.Seek(0, io.SeekStart); err != nil {
			return out, command.Usagef("--binary: %s", err)
		}
		if _, err := u.API().Upgrade(ctx, n.ID, u.sum, io.NopCloser(u.file)); err != nil && !errors.Is(err, holdfast.ErrUnavailable) {
			return out, err // the response may be lost when the agent restarts
		}
	}
	waiting, cancel := context.WithTimeout(ctx, u.timeout)
	defer cancel()
	after, err := u.awaitRecovered(waiting, n, ready)
	if err != nil {
		if ctx.Err() != nil {
			return out, context.Cause(ctx)
		}
		if errors.Is(err, holdfast.ErrInvalid) {
			return out, err
		}
		return out, holdfast.Errorf(holdfast.ErrUnavailable, "it has not come back in %s: %w\n  see its log; its previous binary is next to the new one, as FILE.previous", u.timeout, err)
	}
	out.To, out.Took = after.Version, holdfast.Duration(u.Now().Sub(begin))
	return out, nil
}

// upgradePollInterval is the interval for polling an upgraded node.
const upgradePollInterval = 200 * time.Millisecond

// awaitRecovered waits until the node is fully started on the new build and its previously ready replicas are
// ready again.
func (u *upgrade) awaitRecovered(ctx context.Context, n api.NodeView, ready []string) (api.Build, error) {
	for {
		b, err := u.API().Build(ctx, n.ID)
		switch {
		case err != nil:
		case b.Failed != nil && b.Failed.Sum == u.sum && b.Sum != u.sum:
			return b, holdfast.Errorf(holdfast.ErrInvalid, "the new binary failed, and the node rolled back to version %s: %s; see its log", b.Version, b.Failed.Reason)
		case b.Sum != u.sum:
			err = holdfast.Errorf(holdfast.ErrUnavailable, "it runs version %s, binary %.12s", b.Version, b.Sum)
		case !b.Ready:
			err = holdfast.Errorf(holdfast.ErrUnavailable, "its gateway is not running version %s yet", b.Version)
		default:
			err = u.readyAgain(ctx, n.ID, ready)
		}
		if err == nil || pause.For(ctx, upgradePollInterval) != nil {
			return b, err
		}
	}
}

// readyOn returns the replicas on a node that are ready.
func (u *upgrade) readyOn(ctx context.Context, node string) (ids []string, err error) {
	all, err := u.API().Replicas(ctx, "", "", false)
	for _, r := range all {
		if r.Node == node && r.Desired == holdfast.Run && r.Status.Ready {
			ids = append(ids, r.ID)
		}
	}
	return ids, err
}

// readyAgain returns an error unless those of the replicas that are still wanted on the node are ready.
func (u *upgrade) readyAgain(ctx context.Context, node string, ids []string) error {
	n, err := u.API().Node(ctx, node)
	if err != nil {
		return err
	}
	if l := n.Status.Liveness; l == holdfast.Suspect || l == holdfast.Dead {
		return holdfast.Errorf(holdfast.ErrUnavailable, "the node is %s", l)
	}
	all, err := u.API().Replicas(ctx, "", "", false)
	if err != nil {
		return err
	}
	for _, r := range all {
		if slices.Contains(ids, r.ID) && r.Desired == holdfast.Run && !r.Status.Ready {
			return holdfast.Errorf(holdfast.ErrUnavailable, "replica %s is not ready", r.ID)
		}
	}
	return nil
}
