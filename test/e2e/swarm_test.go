package e2e

import (
	"fmt"
	"strings"
	"testing"
)

// swarmStack is written as for docker stack deploy, except for its image. Its peers are healthy only once they have found each other.
const swarmStack = `name: shop
services:
  peer:
    extends: {file: %[1]s/examples/debian/compose.yaml, service: web}
    ports: !reset []
    volumes: ["data:/data"]
    hostname: "peer{{.Task.Slot}}"
    environment: {WHO: "{{.Service.Name}} {{.Task.Slot}} {{.Node.Hostname}}"}
    command: [sh, -c, 'echo "$$WHO" >>/data/who; exec nginx -c /nginx.conf']
    configs: [{source: nginx, target: /nginx.conf}]
    healthcheck: {test: 'test $$(getent ahostsv4 tasks.shop_peer | grep -c STREAM) = 3', interval: 1s}
    deploy:
      replicas: 3
      update_config: {monitor: 1s, parallelism: 0}
      placement: {preferences: [{spread: node.id}]}
      labels:
        - traefik.http.services.peer.loadbalancer.server.port=80
        - traefik.http.routers.open.rule=Host("open.test")
        - traefik.http.routers.office.rule=Host("office.test")
        - traefik.http.routers.office.middlewares=office
        - traefik.http.middlewares.office.ipallowlist.sourcerange=203.0.113.0/24
volumes:
  data: {name: "shop_data-{{.Task.Slot}}"}
configs:
  nginx:
    content: |
      daemon off; user root; error_log stderr; pid /tmp/pid;
      events {}
      http {
        access_log off;
        server {
          root /data;
          resolver 127.0.0.11 valid=1s;
          location ~ ^/to/(.+) { proxy_pass http://$$1/who; }
        }
      }
`

func TestSwarmStack(t *testing.T) {
	t.Parallel()
	s := three(t)
	a := deploy(t, s.Nodes[0], fmt.Sprintf(swarmStack, repository(t)))
	get := func(host, path string) (string, error) {
		out, err := a.Command("curl", "-fsSm", "5", "-H", "Host: "+host, "http://127.0.0.1"+path).CombinedOutput()
		return string(out), err
	}
	names := map[string]string{}
	for _, n := range expectMembers(t, a.Node, 3).Nodes {
		names[n.ID] = n.Name
	}
	wantStarts := func(n int) {
		nodes := map[string]bool{}
		for _, r := range a.waitReady("peer", 3) {
			if nodes[r.Node] || r.Status.Unhealthy {
				t.Errorf("%s shares its node, or has not found its peers: %+v", r.ID, r.Status)
			}
			nodes[r.Node] = true
			want := strings.Repeat(fmt.Sprintf("shop_peer %d %s\n", r.Slot, names[r.Node]), n)
			a.becomes("the volume of "+r.ID, want, func() (string, error) { return get("open.test", fmt.Sprint("/to/peer", r.Slot)) })
		}
	}
	wantStarts(1)
	if out, err := get("open.test", "/to/shop_peer"); err != nil {
		t.Errorf("by its Swarm name: %s", out)
	}
	if out, _ := get("office.test", "/who"); !strings.Contains(out, "403") {
		t.Errorf("from outside the allow list: %s", out)
	}
	a.run("restart", "peer")
	wantStarts(2)
	a.run("down", "--volumes")
	if left := a.run("volume", "ls"); strings.Contains(left, "shop_data") {
		t.Errorf("volumes remain:\n%s", left)
	}
}
