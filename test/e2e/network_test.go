package e2e

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/test/netlab"
)

// networksApp has web, which reaches api, which reaches db, which reaches nothing else.
func networksApp(t netlab.TB) string {
	image := fmt.Sprintf("x-holdfast: {go: {dir: %q, package: ./test/e2e/server}}", repository(t))
	return strings.ReplaceAll(`name: shop
services:
  web:
    IMAGE
    networks: [front]
    ports: ["15353:5353/udp", {target: 8080, published: "18090", mode: host}]
  api:
    IMAGE
    networks: {front: {aliases: [backend]}, back: {}}
    deploy: {replicas: 3}
  each:
    IMAGE
    networks: [front]
    deploy: {replicas: 2, endpoint_mode: dnsrr}
  db:
    IMAGE
    networks: {back: {ipv4_address: 10.77.0.10}}
networks:
  front:
  back:
    internal: true
    ipam: {config: [{subnet: 10.77.0.0/24}]}
`, "IMAGE", image)
}

// in runs the test server's binary in a replica of a service and returns what it printed.
func (a app) in(service string, args ...string) (string, error) {
	a.T.Helper()
	r := a.Try(a.dir, append([]string{"exec", service, "/server"}, args...)...)
	if r.Code != 0 {
		return r.Out, errors.New(strings.TrimSpace(r.Err))
	}
	return strings.TrimSpace(r.Out), nil
}

// becomes waits until ask returns want. Changes reach the node's DNS server and ports shortly after
// up returns.
func (a app) becomes(what, want string, ask func() (string, error)) {
	a.T.Helper()
	a.Eventually(20*time.Second, what+" answers "+want, func() error {
		got, err := ask()
		if err == nil && got != want {
			err = fmt.Errorf("%q", got)
		}
		return err
	})
}

// resolves waits until name resolves to want inside web.
func (a app) resolves(name, want string) {
	a.T.Helper()
	a.becomes(name, want, func() (string, error) { return a.in("web", "lookup", name) })
}

func (a app) mustIn(service string, args ...string) string {
	a.T.Helper()
	out, err := a.in(service, args...)
	if err != nil {
		a.T.Fatalf("in %s: %v: %v", service, args, err)
	}
	return out
}

// addresses are those of a service's ready replicas on a network, by slot.
func (a app) addresses(service, network string) []string {
	a.T.Helper()
	var all []string
	for _, r := range a.ready(service) {
		all = append(all, r.Addresses[network].String())
	}
	return all
}

func TestServiceDiscovery(t *testing.T) {
	t.Parallel()
	a := deploy(t, started(t), networksApp(t))
	replicas := a.addresses("api", "front")
	vip := a.service("api").VIPs["front"].String()
	if slices.Contains(replicas, vip) {
		t.Errorf("the virtual address of api, %s, is a replica's", vip)
	}
	a.resolves("api", vip)
	a.resolves("backend", vip)
	for i, address := range replicas {
		a.resolves(fmt.Sprintf("%d.api", i+1), address)
	}
	each := a.addresses("each", "front")
	slices.Sort(each)
	a.resolves("each", strings.Join(each, "\n"))
	hosts := map[string]bool{}
	a.Eventually(20*time.Second, "the virtual address leads to each replica", func() error {
		hosts[a.mustIn("web", "get", "http://api:8080/")] = true
		if len(hosts) < len(replicas) {
			return fmt.Errorf("heard %v", hosts)
		}
		return nil
	})
}

func TestNetworkIsolation(t *testing.T) {
	t.Parallel()
	n := started(t)
	a := deploy(t, n, networksApp(t))
	if got := a.mustIn("api", "get", "http://db:8080/"); !strings.Contains(got, "db-1") {
		t.Errorf("api heard %q of db", got)
	}
	other := app{n, t.TempDir()}
	other.write(strings.Replace(strings.Split(networksApp(t), "    networks:")[0], "shop", "other", 1))
	other.run("up")
	for _, tc := range []struct {
		from app
		to   string
		err  string
	}{
		{a, "http://db:8080/", "no such host"},
		{a, "http://10.77.0.10:8080/", "no route to host"},
		{other, "http://api:8080/", "no such host"},
		{other, "http://" + a.addresses("api", "front")[0] + ":8080/", "no route to host"},
		{other, "http://" + a.service("api").VIPs["front"].String() + ":8080/", "no route to host"},
	} {
		out, err := tc.from.in("web", "get", tc.to)
		if err == nil || !strings.Contains(err.Error(), tc.err) {
			t.Errorf("web of %s got %s: %q, %v, want %q", filepath.Base(tc.from.dir), tc.to, out, err, tc.err)
		}
	}
}

func TestPublishedPorts(t *testing.T) {
	t.Parallel()
	a := deploy(t, started(t), networksApp(t))
	a.Eventually(20*time.Second, "the port of the replica's node leads to it", func() error {
		body, err := a.get(":18090/")
		if err == nil && !strings.Contains(body, "web-1") {
			err = fmt.Errorf("%q", body)
		}
		return err
	})
	a.becomes("the UDP port", "web-1 hello", func() (string, error) { return a.packet("127.0.0.1:15353", "hello") })
	victim := a.waitReady("web", 1)[0]
	a.Kill(victim.Status.PID)
	a.waitReplaced(victim, 1)
	a.Eventually(10*time.Second, "the UDP port leads to the replacement", func() error {
		_, err := a.packet("127.0.0.1:15353", "again")
		return err
	})
}

// A server sees its clients' real addresses, as under Docker, so it can log, limit and ban them. A
// server that calls its own port sees the node's address, because a reply to its own address would
// never leave the container.
func TestClientIPIsPreserved(t *testing.T) {
	variantOf(t, TestClientIPIsPreservedAcrossNodes)
	t.Parallel()
	s := netlab.Cluster(t, 2)
	s.Nodes[0].StartAgent()
	a, client := deploy(t, s.Nodes[0], strings.Replace(networksApp(t), "{target: 8080, published: \"18090\", mode: host}", "\"18090:8080\"", 1)), s.Nodes[1]
	at := a.Address().String()
	a.becomes("the TCP port", client.Address().String(), func() (string, error) { return get(client, "http://"+at+":18090/client") })
	a.becomes("the UDP port", client.Address().String(), func() (string, error) { return packet(client, at+":15353", "client") })
	for _, service := range []string{"web", "api"} {
		if got := a.mustIn(service, "get", "http://"+at+":18090/client"); got != "169.254.1.1" {
			t.Errorf("web sees %s as %s", service, got)
		}
	}
}

// The same holds through another node, on each kind of path between nodes.
func TestClientIPIsPreservedAcrossNodes(t *testing.T) {
	t.Parallel()
	for _, path := range []string{"routes", "vxlan", "wireguard"} {
		t.Run(path, func(t *testing.T) {
			t.Parallel()
			s := netlab.Cluster(t, 2)
			if path == "wireguard" { // without the kernel's, each node needs its own directory for the control socket
				if err := os.MkdirAll("/var/run/wireguard", 0o755); err != nil {
					t.Fatal(err)
				}
				s.Nodes[0].Own("/var/run/wireguard")
			}
			s.StartAgents("--network", path)
			client := netlab.New(t, "client")
			s.Attach(client)
			a := deploy(t, s.Nodes[0], fmt.Sprintf(`name: shop
services:
  web:
    x-holdfast: {go: {dir: %q, package: ./test/e2e/server}}
    ports: ["18090:8080", "15353:5353/udp"]
    deploy: {placement: {constraints: [node.hostname == n1]}}
`, repository(t)))
			at, want := s.Nodes[1].Address().String(), client.Address().String()
			a.becomes("the TCP port", want, func() (string, error) { return get(client, "http://"+at+":18090/client") })
			a.becomes("the UDP port", want, func() (string, error) { return packet(client, at+":15353", "client") })
			large := strings.Repeat("x", 1472) // with the option, it is fragmented
			a.becomes("a full datagram", "true", func() (string, error) {
				echo, err := packet(client, at+":15353", large)
				return fmt.Sprint(strings.Contains(echo, large)), err
			})
		})
	}
}

func get(from *netlab.Node, url string) (string, error) {
	resp, err := from.Client().Get(url)
	if err != nil {
		return "", err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	return strings.TrimSpace(string(body)), err
}

// packet sends a packet from the node and returns the answer.
func (a app) packet(address, text string) (string, error) { return packet(a.Node, address, text) }

func packet(from *netlab.Node, address, text string) (string, error) {
	ctx, cancel := context.WithTimeout(from.T.Context(), time.Second)
	defer cancel()
	conn, err := from.Dial(ctx, "udp", address)
	if err != nil {
		return "", err
	}
	defer conn.Close()
	deadline, _ := ctx.Deadline()
	if err := conn.SetDeadline(deadline); err != nil {
		return "", err
	}
	if _, err := conn.Write([]byte(text)); err != nil {
		return "", err
	}
	buf := make([]byte, 1500)
	n, err := conn.Read(buf)
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return "", errors.New("no answer")
	}
	return string(buf[:n]), err
}
