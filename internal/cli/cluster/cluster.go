// Package cluster implements `holdfast cluster`: status, join tokens, users, upgrades, CA rotation, backups and recovery. It also
// has the commands for alerts, metrics and the audit log.
package cluster

import (
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/cli/ingress"
	"github.com/holdfast/holdfast/internal/cli/output"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Command returns the command `holdfast cluster`, with its subcommands.
func Command(cli *command.CLI) *cobra.Command {
	return command.Group("cluster", "Manage the cluster: status, alerts, metrics, users, ingress, backups and upgrades",
		tokenCommand(cli), userCommand(cli), statusCommand(cli), UpgradeCommand(cli), rotateCommand(cli),
		backupCommand(cli), restoreCommand(cli), recoverCommand(cli), readdressCommand(cli),
		AlertsCommand(cli), AuditCommand(cli), MetricsCommand(cli), ingress.Command(cli),
	)
}

func tokenCommand(cli *command.CLI) *cobra.Command {
	var role string
	var ttl time.Duration
	cmd := &cobra.Command{
		Use: "token", Short: "Print a join command with a single-use join token",
		Long: "The token admits one machine and is shown only once. It contains a secret and the fingerprint that\n" +
			"the joining machine uses to verify the cluster.",
		Example: "  holdfast cluster token                       the cluster chooses the node's role\n" +
			"  holdfast cluster token --role worker --ttl 10m  join as a worker",
		Args: command.Args(0, 0),
		RunE: func(cmd *cobra.Command, _ []string) error {
			if role != "" && role != string(holdfast.RoleMember) && role != string(holdfast.RoleWorker) {
				return holdfast.Errorf(holdfast.ErrInvalid, "--role %s: want member or worker", role)
			}
			t, err := cli.API().MakeToken(cmd.Context(), api.TokenRequest{Role: holdfast.Role(role), TTL: int(ttl.Seconds())})
			if err != nil {
				return err
			}
			if cli.JSON {
				return cli.PrintJSON(t)
			}
			cli.Note("single-use token, valid until %s; run this on the new node:", t.Expires.Local().Format(time.DateTime))
			if t.Warning != "" {
				cli.Note("%s", t.Warning)
			}
			cli.Printf("holdfast agent --join %s --token %s\n", t.Address, t.Token)
			return nil
		},
	}
	cmd.Flags().StringVar(&role, "role", "", "member (stores the cluster state) or worker (never does); default: the cluster chooses")
	cmd.Flags().DurationVar(&ttl, "ttl", time.Hour, "how long the token is valid")
	return cmd
}

func statusCommand(cli *command.CLI) *cobra.Command {
	return &cobra.Command{
		Use: "status", Short: "Show members, leader, quorum and fault tolerance", Args: command.Args(0, 0),
		Long: "Exits with a non-zero code when the responding node has no quorum, or the members' disks are too full to write\n" +
			"the cluster state. To fail on a dead node too, use `holdfast cluster alerts --fail-on critical`.",
		RunE: func(cmd *cobra.Command, _ []string) error {
			v, err := cli.API().Cluster(cmd.Context())
			if err != nil {
				return err
			}
			switch {
			case v.Stale != nil && cli.JSON:
				return errors.Join(cli.PrintJSON(v), command.ErrNoQuorum)
			case v.Stale != nil:
				cli.Printf("cluster   %s\nquorum    lost\n", v.ID)
				return command.ErrNoQuorum
			case v.DisksFull && cli.JSON:
				return errors.Join(cli.PrintJSON(v), command.ErrDisksFull)
			case v.DisksFull:
				cli.Printf("cluster   %s\nstate     cannot be written\n", v.ID)
				return command.ErrDisksFull
			case cli.JSON:
				return cli.PrintJSON(v)
			}
			members, alive, connected := countMembers(v)
			cli.Printf("cluster   %s\nnodes     %d\nmembers   %d, %d alive; %s\n", v.ID, len(v.Nodes), members, alive, survives(members, connected))
			if len(v.Etcd) > 0 {
				cli.Printf("etcd      %s\n", strings.Join(v.Etcd, ", "))
			}
			for _, n := range v.Nodes {
				if n.ID == v.Leader {
					cli.Printf("leader    %s\n", n.Name)
				}
			}
			for _, n := range v.Nodes {
				if n.Status.IsDegraded() {
					cli.Printf("degraded  %s: %s\n", n.Name, n.Status.Degraded.Reason)
				}
				if problem := output.UnreachableFrom(n, v); problem != "" {
					cli.Printf("network   %s %s\n", n.Name, problem)
				}
				if n.Status.Dead() && !n.Status.Evicted {
					cli.Printf("dead      %s\n", n.Name)
				}
			}
			if v.Warning != "" {
				cli.Note("%s", v.Warning)
			}
			return nil
		},
	}
}

// survives describes how many more members can fail before the cluster loses quorum.
func survives(members, alive int) string {
	switch spare := alive - (members/2 + 1); {
	case spare < 0:
		return "no quorum: the cluster state cannot change until quorum is restored"
	case spare == 0:
		return "tolerates no member failure"
	default:
		return "tolerates " + output.Plural(spare, "member failure")
	}
}

// countMembers counts all members, the live ones, and those of them that reach each other. v must come from a node with quorum.
func countMembers(v api.ClusterView) (members, alive, connected int) {
	var group []holdfast.NodeStatus
	for _, n := range v.Nodes {
		st := n.Status
		if st.Role == holdfast.RoleWorker {
			continue
		}
		if members++; st.Dead() {
			continue
		}
		alive++
		if !slices.ContainsFunc(group, func(o holdfast.NodeStatus) bool { return st.CannotReach(&o) || o.CannotReach(&st) }) {
			group = append(group, st)
		}
	}
	return members, alive, max(len(group), min(alive, members/2+1))
}
