package servertest

import (
	"context"
	"net"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/internal/server"
	"github.com/holdfast/holdfast/pkg/api"
)

// Cluster issues certificates to the users of an Agent, and serves them after Listen.
type Cluster struct {
	*cluster.Listener
	agent     *Agent
	authority *cluster.Authority
	id        string
	addr      string
}

func newCluster(t testing.TB, a *Agent) *Cluster {
	t.Helper()
	authority, err := cluster.NewAuthority("test", time.Now())
	if err != nil {
		t.Fatal(err)
	}
	return &Cluster{agent: a, authority: authority, id: authority.Fingerprint()[:16], addr: "127.0.0.1:9"}
}

// Listen lets users reach the agent until the test ends.
func (c *Cluster) Listen(t testing.TB) {
	t.Helper()
	srv, err := server.New(c.agent.Config())
	if err != nil {
		t.Fatal(err)
	}
	c.Listener = &cluster.Listener{
		Credentials: c.credentials(t, cluster.Identity{Cluster: c.id, Kind: cluster.NodeKind, ID: "n1"}),
		Admit: func(id cluster.Identity) error {
			admission, _ := c.agent.Store.Snapshot().Principals.Get(id.Key())
			return cluster.Admitted(admission, id)
		},
		HTTP: srv.Handler(), Log: c.agent.Config().Log,
	}
	l, err := cluster.Listening.Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	c.addr = l.Addr().String()
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- c.Serve(ctx, l) }()
	go c.review(ctx)
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
}

// review closes the connections of revoked users.
func (c *Cluster) review(ctx context.Context) {
	for snap := c.agent.Store.Snapshot(); ; {
		c.Review()
		var err error
		if snap, err = c.agent.Store.Wait(ctx, snap.Revision); err != nil {
			return
		}
	}
}

func (c *Cluster) credentials(t testing.TB, id cluster.Identity) *cluster.Credentials {
	t.Helper()
	creds, err := c.authority.Issue(cluster.Grant{Identity: id, Now: time.Now()})
	if err != nil {
		t.Fatal(err)
	}
	return creds
}

// Sign implements server.Authority.
func (c *Cluster) Sign(request []byte, user string, life time.Duration) ([]byte, error) {
	id := cluster.Identity{Cluster: c.id, Kind: cluster.UserKind, ID: user}
	return c.authority.Sign(request, cluster.Grant{Identity: id, Now: time.Now(), Life: life})
}

// Root implements server.Authority.
func (c *Cluster) Root() []byte { return c.authority.Certificate() }

// Members implements server.Authority.
func (c *Cluster) Members() map[string]string { return map[string]string{"n1": c.addr} }

// User adds a user, and returns the user's context and a client for it.
func (c *Cluster) User(t testing.TB, by *api.Client, r api.UserRequest) (*cluster.Context, *api.Client) {
	t.Helper()
	key, err := cluster.NewKey()
	if err != nil {
		t.Fatal(err)
	}
	if r.Request, err = cluster.Request(key); err != nil {
		t.Fatal(err)
	}
	grant, err := by.AddUser(context.Background(), r)
	if err != nil {
		t.Fatal(err)
	}
	creds, err := cluster.NewCredentials([]byte(grant.Root), []byte(grant.Certificate), key)
	if err != nil {
		t.Fatal(err)
	}
	out, err := cluster.NewContext(creds, grant.Nodes)
	if err != nil {
		t.Fatal(err)
	}
	client := DialContext(out)
	t.Cleanup(client.Close)
	return out, client
}

var _ server.Authority = (*Cluster)(nil)

// DialContext returns a client that connects with a user's context.
func DialContext(to *cluster.Context) *api.Client {
	return api.NewClient("cluster "+to.Cluster, func(ctx context.Context) (net.Conn, error) { return to.Dial(ctx, "") })
}
