package e2e

import (
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/netlab"
)

var failovers = flag.Int("failovers", 0, "number of failovers and switchovers that TestDatabaseWriteGap measures; `make run SUITE=db-gap`")

// debianPostgres is where Debian 12 installs PostgreSQL's programs.
const debianPostgres = "/usr/lib/postgresql/15/bin"

func median[T float64 | time.Duration](all []T) T {
	sorted := slices.Sorted(slices.Values(all))
	return (sorted[len(all)/2] + sorted[(len(all)-1)/2]) / 2
}

// failoverSystem is a replicated database on three nodes, as the write gap benchmark operates it.
type failoverSystem interface {
	// primary waits until two synchronous standbys are attached, and returns the primary's node.
	primary() *netlab.Node
	powerOn(*netlab.Node)
	switchover()
}

type managedByHoldfast struct{ *bank }

func (h managedByHoldfast) primary() *netlab.Node {
	n, _ := h.protected(h.Node, 2)
	return n
}
func (managedByHoldfast) powerOn(n *netlab.Node) { netlab.PowerOn(n) }
func (h managedByHoldfast) switchover()          { h.run("db", "switchover") }

// TestDatabaseWriteGap measures how long no client can commit. For Debian's PostgreSQL, it also measures Patroni.
func TestDatabaseWriteGap(t *testing.T) {
	if *failovers == 0 {
		t.Skip("it is a measurement: make run SUITE=db-gap")
	}
	var report []string
	ours := map[string]time.Duration{}
	measure := func(name string, start func(*testing.T) (*bank, failoverSystem)) {
		t.Run(name, func(t *testing.T) {
			b, system := start(t)
			w := b.startTellers(1, 5*time.Millisecond)
			gaps := map[string][]time.Duration{}
			for range *failovers {
				primary := system.primary()
				gaps["power cut"] = append(gaps["power cut"], w.during("a power cut", primary.PowerOff))
				system.powerOn(primary)
				system.primary()
				gaps["switchover"] = append(gaps["switchover"], w.during("a switchover", system.switchover))
			}
			w.mustAudit(system.primary())
			for _, what := range []string{"power cut", "switchover"} {
				all := gaps[what]
				line := fmt.Sprintf("%s, %s: median %.2f s, from %.2f to %.2f s", name, what, median(all).Seconds(), slices.Min(all).Seconds(), slices.Max(all).Seconds())
				if name == "Holdfast" {
					ours[what] = median(all)
				} else if ours[what] > 0 {
					line += fmt.Sprintf(", %.1f times Holdfast's", float64(median(all))/float64(ours[what]))
				}
				report = append(report, line)
			}
		})
	}
	measure("Holdfast", func(t *testing.T) (*bank, failoverSystem) {
		b := replicatedBank(t, three(t))
		return b, managedByHoldfast{b}
	})
	if *engineName == string(holdfast.Postgres) && *serverDir == "" {
		measure("Patroni", func(t *testing.T) (*bank, failoverSystem) {
			return startPatroni(t, "ttl: 30, loop_wait: 10, retry_timeout: 10")
		})
		// These are the smallest values that Patroni supports.
		measure("Patroni tuned", func(t *testing.T) (*bank, failoverSystem) {
			return startPatroni(t, "ttl: 20, loop_wait: 1, retry_timeout: 3")
		})
	}
	t.Logf("write gap in %d runs each:\n%s", *failovers, strings.Join(report, "\n"))
}

// postgresHome returns a directory on n that belongs to the user postgres.
func postgresHome(n *netlab.Node) string {
	home := filepath.Join(n.Dir, "postgres")
	n.Output("sh", "-c", `chmod 755 "$1" && install -d -o postgres -g postgres "$2"`, "sh", n.Dir, home)
	return home
}

// asPostgres returns the arguments of setpriv that run a shell script in home as the user postgres.
func asPostgres(home, script string) []string {
	return []string{
		"--reuid=postgres", "--regid=postgres", "--init-groups",
		"env", "-iC", home, "HOME=" + home, "PATH=/usr/bin:/bin:" + debianPostgres, "LANG=C.UTF-8", "PGUSER=teller", "PGPASSWORD=secret", "sh", "-ec", script,
	}
}

// patroni is Debian's Patroni with etcd, in strict synchronous mode. Each client connects to the server on its own node until
// that accepts writes, so no proxy adds to the gap.
type patroni struct{ *bank }

func startPatroni(t *testing.T, timing string) (*bank, failoverSystem) {
	s := netlab.Cluster(t, 3)
	p := patroni{&bank{app: app{s.Nodes[0], t.TempDir()}, engine: engineOf(t, holdfast.Postgres), segment: s}}
	var peers, clients []string
	for _, n := range s.Nodes {
		peers, clients = append(peers, fmt.Sprintf("%s=http://%s:2380", n.Name, n.Address())), append(clients, n.Address().String()+":2379")
	}
	for _, n := range s.Nodes {
		fill := strings.NewReplacer("NODE", n.Name, "ADDRESS", n.Address().String(), "HOME", postgresHome(n), "TIMING", timing,
			"PEERS", strings.Join(peers, ","), "CLIENTS", strings.Join(clients, ","))
		for name, text := range map[string]string{
			"etcd.yaml": `{name: NODE, data-dir: HOME/etcd, initial-cluster: "PEERS", listen-peer-urls: "http://ADDRESS:2380",
initial-advertise-peer-urls: "http://ADDRESS:2380", listen-client-urls: "http://ADDRESS:2379", advertise-client-urls: "http://ADDRESS:2379",
enable-grpc-gateway: true}`,
			"patroni.yaml": `scope: bank
name: NODE
restapi: {listen: "ADDRESS:8008", connect_address: "ADDRESS:8008"}
etcd3: {hosts: "CLIENTS"}
watchdog: {mode: "off"}
bootstrap:
  dcs: {TIMING, synchronous_mode: true, synchronous_mode_strict: true, postgresql: {use_pg_rewind: true}}
postgresql:
  listen: 0.0.0.0:15432
  connect_address: ADDRESS:15432
  data_dir: HOME/data
  parameters: {unix_socket_directories: HOME}
  pg_hba: [host all all all scram-sha-256, host replication all all scram-sha-256]
  authentication: {superuser: {username: teller, password: secret}, replication: {username: replicator, password: secret}}
`,
		} {
			if err := os.WriteFile(filepath.Join(postgresHome(n), name), []byte(fill.Replace(text)), 0o644); err != nil {
				t.Fatal(err)
			}
		}
		p.start(n)
	}
	n := p.primary()
	n.Output("setpriv", asPostgres(postgresHome(n),
		`psql -h 127.0.0.1 -p 15432 postgres -c 'CREATE DATABASE bank' -c '\c bank' -c 'CREATE TABLE ledger (id bigint PRIMARY KEY)'`)...)
	return p.bank, p
}

func (patroni) start(n *netlab.Node) {
	n.Output("setpriv", asPostgres(postgresHome(n), "etcd --config-file etcd.yaml >>etcd.log 2>&1 & patroni patroni.yaml >>patroni.log 2>&1 &")...)
}

func (p patroni) powerOn(n *netlab.Node) {
	n.Boot()
	p.start(n)
}

// members waits until all three members are attached, and returns the nodes of the primary and of the synchronous standby.
func (p patroni) members() (primary, standby *netlab.Node) {
	p.Eventually(5*time.Minute, "Patroni has two standbys", func() error {
		var cluster struct {
			Members []struct {
				Name, Role, State string
				Timeline          int
			}
		}
		text, err := p.Command("curl", "-fsSm5", fmt.Sprintf("http://%s:8008/cluster", p.Address())).Output()
		if err := errors.Join(err, json.Unmarshal(text, &cluster)); err != nil {
			time.Sleep(time.Second)
			return err
		}
		roles := map[string]*netlab.Node{}
		for _, m := range cluster.Members {
			if (m.State == "running" || m.State == "streaming") && m.Timeline == cluster.Members[0].Timeline {
				roles[m.Role] = p.segment.Nodes[slices.IndexFunc(p.segment.Nodes, func(n *netlab.Node) bool { return n.Name == m.Name })]
			}
		}
		if primary, standby = roles["leader"], roles["sync_standby"]; len(roles) < 3 {
			time.Sleep(time.Second) // polling would slow it down
			return fmt.Errorf("%+v", cluster)
		}
		return nil
	})
	return primary, standby
}

func (p patroni) primary() *netlab.Node {
	n, _ := p.members()
	return n
}

func (p patroni) switchover() {
	primary, standby := p.members()
	primary.Output("curl", "-fsS", "-d", fmt.Sprintf(`{"leader": %q, "candidate": %q}`, primary.Name, standby.Name),
		fmt.Sprintf("http://%s:8008/switchover", primary.Address()))
}

var pgbenchRate = regexp.MustCompile(`tps = ([0-9.]+)`)

// TestDatabaseThroughput compares pgbench from a container through db with the same servers set up by hand, directly on the same
// nodes. In both, the client is on a standby's node.
func TestDatabaseThroughput(t *testing.T) {
	skipUnlessLong(t, "db-pgbench")
	b := replicatedBank(t, three(t))
	primary, standbys := b.protected(b.Node, 2)
	primary.Output("setpriv", asPostgres(postgresHome(primary), `echo secret >password
		initdb -D data -U teller --pwfile password -A scram-sha-256
		printf 'host %s all all scram-sha-256\n' all replication >>data/pg_hba.conf
		printf '%s\n' "listen_addresses = '*'" "unix_socket_directories = ''" "wal_log_hints = on" "synchronous_standby_names = 'ANY 1 (*)'" >>data/postgresql.conf
		pg_ctl -D data -l log start`)...)
	for _, n := range standbys {
		n.Output("setpriv", asPostgres(postgresHome(n), fmt.Sprintf("pg_basebackup -h %s -D data -R -c fast -C -S %s; pg_ctl -D data -l log start", primary.Address(), n.Name))...)
	}
	client := standbys[0]
	nodes, containers := expectMembers(t, client, 3).Nodes, b.replicas("client", false)
	id := nodes[slices.IndexFunc(nodes, func(n api.NodeView) bool { return n.Name == client.Name })].ID
	container := containers[slices.IndexFunc(containers, func(r api.ReplicaView) bool { return r.Node == id })]
	systems := []func(args string) string{
		func(args string) string { return b.run("exec", container.ID, "sh", "-c", "pgbench -h db "+args) },
		func(args string) string {
			return client.Output("setpriv", asPostgres(postgresHome(client), fmt.Sprintf("pgbench -h %s %s postgres", primary.Address(), args))...)
		},
	}
	for _, pgbench := range systems {
		pgbench("-i -q -s 10 2>&1")
		pgbench("-c 8 -T 15") // writes the full page images, which later runs do not need
	}
	for _, clients := range []int{1, 8, 32} {
		var rates [2][]float64
		var ratios []float64
		for round := range 7 {
			for _, i := range []int{round % 2, 1 - round%2} {
				found := pgbenchRate.FindStringSubmatch(systems[i](fmt.Sprintf("-n -c %d -T 4", clients)))
				rate, _ := strconv.ParseFloat(found[1], 64)
				rates[i] = append(rates[i], rate)
			}
			ratios = append(ratios, rates[0][round]/rates[1][round])
		}
		t.Logf("%d clients: Holdfast %.0f/s, by hand %.0f/s, ratio %.2f (from %.2f to %.2f)",
			clients, median(rates[0]), median(rates[1]), median(ratios), slices.Min(ratios), slices.Max(ratios))
	}
}
