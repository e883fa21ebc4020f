package cli

import (
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func (a *app) clusterCommand() *cobra.Command {
	cmd := &cobra.Command{Use: "cluster", Short: "Manage the cluster: join tokens, users, status, backups and upgrades", Args: cobra.ArbitraryArgs, RunE: unknownCommand}
	cmd.AddCommand(a.clusterTokenCommand(), a.clusterUserCommand(), a.clusterStatusCommand(), a.clusterUpgradeCommand(), a.clusterRotateCommand())
	cmd.AddCommand(a.clusterBackupCommand(), a.clusterRestoreCommand(), a.clusterRecoverCommand(), a.clusterReaddressCommand())
	return cmd
}

func (a *app) clusterTokenCommand() *cobra.Command {
	var role string
	var ttl time.Duration
	cmd := &cobra.Command{
		Use: "token", Short: "Print a join command with a single-use join token",
		Long: "The token admits one machine and is shown only once. It contains a secret and the fingerprint that\n" +
			"the joining machine uses to verify the cluster.",
		Example: "  holdfast cluster token                       the cluster chooses the node's role\n" +
			"  holdfast cluster token --role worker --ttl 10m  join as a worker",
		Args: args(0, 0),
		RunE: func(cmd *cobra.Command, _ []string) error {
			if role != "" && role != string(holdfast.RoleMember) && role != string(holdfast.RoleWorker) {
				return holdfast.Errorf(holdfast.ErrInvalid, "--role %s: want member or worker", role)
			}
			t, err := a.api().MakeToken(cmd.Context(), api.TokenRequest{Role: holdfast.Role(role), TTL: int(ttl.Seconds())})
			if err != nil {
				return err
			}
			if a.json {
				return a.printJSON(t)
			}
			a.note("single-use token, valid until %s; run this on the new node:", t.Expires.Local().Format(time.DateTime))
			if t.Warning != "" {
				a.note("%s", t.Warning)
			}
			a.printf("holdfast agent --join %s --token %s\n", t.Address, t.Token)
			return nil
		},
	}
	cmd.Flags().StringVar(&role, "role", "", "member (stores the cluster state) or worker (never does); default: the cluster chooses")
	cmd.Flags().DurationVar(&ttl, "ttl", time.Hour, "how long the token is valid")
	return cmd
}

func (a *app) clusterStatusCommand() *cobra.Command {
	return &cobra.Command{
		Use: "status", Short: "Show members, leader, quorum and fault tolerance", Args: args(0, 0),
		Long: "Exits with a non-zero code when the responding node has no quorum. To fail on a dead node too, use\n" +
			"`holdfast alerts --fail-on critical`.",
		RunE: func(cmd *cobra.Command, _ []string) error {
			v, err := a.api().Cluster(cmd.Context())
			if err != nil {
				return err
			}
			switch {
			case v.Stale != nil && a.json:
				return errors.Join(a.printJSON(v), errNoQuorum)
			case v.Stale != nil:
				a.printf("cluster   %s\nquorum    lost\n", v.ID)
				return errNoQuorum
			case a.json:
				return a.printJSON(v)
			}
			members, alive, connected := countMembers(v)
			a.printf("cluster   %s\nnodes     %d\nmembers   %d, %d alive; %s\n", v.ID, len(v.Nodes), members, alive, survives(members, connected))
			if len(v.Etcd) > 0 {
				a.printf("etcd      %s\n", strings.Join(v.Etcd, ", "))
			}
			for _, n := range v.Nodes {
				if n.ID == v.Leader {
					a.printf("leader    %s\n", n.Name)
				}
			}
			for _, n := range v.Nodes {
				if n.Status.IsDegraded() {
					a.printf("degraded  %s: %s\n", n.Name, n.Status.Degraded.Reason)
				}
				if problem := unreachableFrom(n, v); problem != "" {
					a.printf("network   %s %s\n", n.Name, problem)
				}
				if n.Status.Dead() && !n.Status.Evicted {
					a.printf("dead      %s\n", n.Name)
				}
			}
			if v.Warning != "" {
				a.note("%s", v.Warning)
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
		return "tolerates " + plural(spare, "member failure")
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

func labelText(labels map[string]string) string {
	var pairs []string
	for _, k := range slices.Sorted(maps.Keys(labels)) {
		pairs = append(pairs, k+"="+labels[k])
	}
	if len(pairs) == 0 {
		return "no labels"
	}
	return strings.Join(pairs, " ")
}
