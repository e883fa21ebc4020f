package drill

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/holdfast/holdfast/internal/cli/command"
	replicacmd "github.com/holdfast/holdfast/internal/cli/replica"
	"github.com/holdfast/holdfast/internal/database"
	"github.com/holdfast/holdfast/internal/kube/render"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// drillWrites is what a drill observed of a replicated database.
type drillWrites struct {
	Acknowledged int               `json:"acknowledged"` // transactions
	Lost         int               `json:"lost"`
	Gap          holdfast.Duration `json:"longestGap"` // between two acknowledgments
}

// drillClient runs the database's client in a standby's container, against the service's address.
type drillClient struct {
	api     *api.Client
	replica string
	command string // takes a statement as its last argument, and prints bare rows
}

// clientCommand returns a drillClient's command for db at host. It uses the manager's account.
func clientCommand(db *holdfast.Database, host string) string {
	if db.Engine == holdfast.Postgres {
		return fmt.Sprintf("PGCONNECT_TIMEOUT=10 PGPASSFILE=%s/pgpass PGPASSWORD= psql -h %s -p %d -U %s -d postgres -XqAtc", database.RunPath, host, db.Port, database.Account)
	}
	return fmt.Sprintf("%s --defaults-file=%s/client.cnf --connect-timeout=10 -h %s -D mysql -NBe", db.Engine, database.RunPath, host)
}

// startWrites starts committing to the victim's database from a standby that the drill spares. finish stops that, counts the
// losses and drops the table. It returns nil if the service is no database with such a standby.
func startWrites(ctx context.Context, cli *command.CLI, victim api.ReplicaView, killed []string) (finish func() (*drillWrites, error), _ error) {
	nothing := func() (*drillWrites, error) { return nil, nil }
	if victim.Status.Database == nil {
		return nothing, nil
	}
	s, err := cli.API().Service(ctx, victim.App, victim.Service)
	i := slices.IndexFunc(s.Replicas, func(r api.ReplicaView) bool {
		return r.Status.Ready && !replicacmd.IsPrimary(r) && !slices.Contains(killed, r.ID)
	})
	if err != nil || i < 0 || s.Database == nil {
		return nothing, err
	}
	host := s.VIPs[slices.Min(slices.Collect(maps.Keys(s.VIPs)))].String()
	if holdfast.IsVirtual(victim.Node) { // the address is that of its Service
		host = render.ContainerName(s.Name)
	}
	c := drillClient{cli.API(), s.Replicas[i].ID, clientCommand(s.Database, host)}
	if _, err := c.query(ctx, "DROP TABLE IF EXISTS holdfast_drill; CREATE TABLE holdfast_drill (n bigint PRIMARY KEY)"); err != nil {
		return nil, fmt.Errorf("nothing was killed: %w", err)
	}
	writer, err := c.start(ctx, `n=0; while n=$((n+1)); do `+c.command+` "INSERT INTO holdfast_drill VALUES ($n)" 2>/dev/null && echo $n; sleep 0.01; done`)
	if err != nil {
		return nil, fmt.Errorf("nothing was killed: %w", err)
	}
	var acknowledged []string
	var out drillWrites
	var last time.Time
	done := make(chan struct{})
	go func() {
		defer close(done)
		for lines := bufio.NewScanner(writer.Stdout()); lines.Scan(); last = time.Now() {
			if acknowledged = append(acknowledged, lines.Text()); !last.IsZero() {
				out.Gap = max(out.Gap, holdfast.Duration(time.Since(last)))
			}
		}
	}()
	return func() (*drillWrites, error) {
		writer.Close()
		<-done
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 30*time.Second) // also clean up after Ctrl-C
		defer cancel()
		rows, err := c.query(ctx, "SELECT n FROM holdfast_drill")
		if err != nil {
			return nil, err
		}
		present := strings.Fields(rows)
		out.Acknowledged = len(acknowledged)
		out.Lost = len(slices.DeleteFunc(acknowledged, func(n string) bool { return slices.Contains(present, n) }))
		_, err = c.query(ctx, "DROP TABLE holdfast_drill")
		return &out, err
	}, nil
}

func (c drillClient) start(ctx context.Context, script string, args ...string) (api.Exec, error) {
	return c.api.Exec(ctx, c.replica, api.ExecSpec{Args: append([]string{"sh", "-c", script, "sh"}, args...)})
}

func (c drillClient) query(ctx context.Context, sql string) (string, error) {
	p, err := c.start(ctx, c.command+` "$1" 2>&1`, sql)
	if err != nil {
		return "", err
	}
	defer p.Close()
	defer context.AfterFunc(ctx, func() { p.Close() })()
	out, _ := io.ReadAll(p.Stdout()) // Wait reports a broken connection
	code, err := p.Wait()
	if err == nil && code != 0 {
		err = fmt.Errorf("query the database from %s: %s", c.replica, strings.TrimSpace(string(out)))
	}
	return string(out), err
}
