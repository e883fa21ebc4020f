package e2e

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/holdfast/holdfast/test/netlab"
)

// resolver runs a DNS server at addr on the node that answers every query with one address.
func resolver(t *testing.T, n *netlab.Node, addr, answer string) {
	t.Helper()
	server := &dns.Server{PacketConn: n.ListenPacket(addr + ":53"), Handler: dns.HandlerFunc(func(w dns.ResponseWriter, q *dns.Msg) {
		reply := new(dns.Msg).SetReply(q)
		if q.Question[0].Qtype == dns.TypeA {
			rr, err := dns.NewRR(q.Question[0].Name + " 60 IN A " + answer)
			if err != nil {
				t.Error(err)
			}
			reply.Answer = append(reply.Answer, rr)
		}
		_ = w.WriteMsg(reply) // the client may be gone
	})}
	go func() { _ = server.ActivateAndServe() }() // until its socket is closed
}

// outside points the node's DNS at a resolver at addr that knows one address. It returns the node's
// resolv.conf.
func outside(t *testing.T, n *netlab.Node, addr, answer string) string {
	t.Helper()
	file := filepath.Join(n.Dir, "resolv.conf")
	if err := os.WriteFile(file, []byte("nameserver "+addr+"\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	n.Output("mount", "--bind", file, "/etc/resolv.conf")
	resolver(t, n, addr, answer)
	return file
}

// On a stock machine, /run has no ID-mapped mounts before Linux 6.3, and the resolver is a loopback
// stub that the DHCP client may change.
func TestContainersOnAStockMachine(t *testing.T) {
	t.Parallel()
	n := netlab.New(t, "one")
	n.PlainMemory()
	file := outside(t, n, "127.0.0.53", "192.0.2.1")
	resolver(t, n, "127.0.0.54", "192.0.2.2")
	n.StartAgent()
	nas := filepath.Join(n.RunDir(), "nas") // no ID-mapped mounts, like NFS, CIFS and exFAT
	if err := os.Mkdir(nas, 0o755); err != nil {
		t.Fatal(err)
	}
	onNAS := "    user: root\n    volumes: [\"" + nas + ":/data\"]\n"
	shares := fmt.Sprintf("  shares:\n    x-holdfast: {go: {dir: %q, package: ./test/e2e/server}}\n    network_mode: service:db\n    environment: [DEAF=1]\n", repository(t))
	compose := strings.Replace(networksApp(t), "    networks: [front]\n", "    networks: [front]\n"+onNAS, 1)
	compose = strings.Replace(compose, "  each:\n", "  each:\n"+strings.Replace(onNAS, ":/data", ":/data:ro", 1), 1)
	a := deploy(t, n, strings.Replace(compose, "  db:\n", shares+onNAS+"  db:\n", 1))
	resp, err := a.Client().Post("http://127.0.0.1:18090/note?text=kept", "", nil)
	if err != nil {
		t.Fatal(err)
	}
	resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		t.Errorf("a note on the NAS: %s", resp.Status)
	}
	if got := a.mustGet(":18090/note"); got != "kept\n" {
		t.Errorf("the note on the NAS is %q", got)
	}
	if info, err := os.Stat(filepath.Join(nas, "notes")); err != nil || info.Sys().(*syscall.Stat_t).Uid != 0 {
		t.Errorf("the file of the container's root is %+v, %v", info, err)
	}
	if got := a.mustIn("each", "get", "http://127.0.0.1:8080/note"); got != "kept" { // only the file's owner can read it
		t.Errorf("who may only read the NAS reads %q", got)
	}
	if events := a.run("events"); strings.Count(events, "does not support ID-mapped mounts") != 4 {
		t.Errorf("events do not say that web and the two of each have no user namespace, nor db, whose network another shares:\n%s", events)
	}
	if got := a.mustIn("web", "lookup", "outside.example"); got != "192.0.2.1" {
		t.Errorf("outside.example is at %q", got)
	}
	if err := os.WriteFile(file, []byte("nameserver 127.0.0.54\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	if got := a.mustIn("web", "lookup", "outside.example"); got != "192.0.2.2" {
		t.Errorf("with another resolver outside.example is at %q", got)
	}
	vip := a.mustIn("web", "lookup", "api")
	for _, leave := range []func(){n.KillAgent, n.StopAgent} {
		leave()
		for name, want := range map[string]string{"api": vip, "outside.example": "192.0.2.2"} {
			if got := strings.TrimSpace(a.mustGet(":18090/lookup?name=" + name)); got != want {
				t.Errorf("without an agent %s is at %q, want %s", name, got, want)
			}
		}
		n.StartAgent()
	}
}

// fromDocker creates a Docker volume that contains a note, and imports it with the commands from
// the migration guide.
func fromDocker(t *testing.T, n *netlab.Node) {
	t.Helper()
	dir := t.TempDir()
	data := filepath.Join(dir, "volumes", "shop_data", "_data")
	docker := `#!/bin/sh
case "$*" in
"volume ls --quiet --filter label=com.docker.compose.project=shop") echo shop_data ;;
"volume inspect --format {{.Mountpoint}} shop_data") echo ` + data + ` ;;
*) echo "docker $*: that is not what the page says" >&2; exit 1 ;;
esac
`
	page, err := os.ReadFile(filepath.Join(repository(t), "docs", "start", "migrate-from-compose.md"))
	_, commands, found := strings.Cut(string(page), "```sh\nfor volume")
	commands, _, _ = strings.Cut(commands, "```")
	if err := errors.Join(
		err, os.MkdirAll(data, 0o755), os.WriteFile(filepath.Join(data, "notes"), []byte("from Docker\n"), 0o644),
		os.Chown(filepath.Join(data, "notes"), 999, 999), os.WriteFile(filepath.Join(dir, "docker"), []byte(docker), 0o755),
		os.Symlink(netlab.Binary(t), filepath.Join(dir, "holdfast")),
	); err != nil || !found {
		t.Fatalf("prepare Docker's volume: %v; the page has the commands: %t", err, found)
	}
	move := exec.Command("sh", "-euc", "for volume"+commands)
	move.Env = append(os.Environ(), "PATH="+dir+":"+os.Getenv("PATH"), "HOLDFAST_SOCKET="+n.Socket())
	if out, err := move.CombinedOutput(); err != nil || !strings.Contains(string(out), "imported shop_data") {
		t.Fatalf("move the volume: %v: %s", err, out)
	}
}

// A non-server service that exits with 0 is complete and is not restarted, even without a restart
// policy. The test also covers other common Compose features and data imported from Docker.
func TestTypicalComposeFile(t *testing.T) {
	t.Parallel()
	n := started(t)
	fromDocker(t, n)
	n.Holdfast(t.TempDir(), "volume", "create", "shared")
	a := deploy(t, n, strings.ReplaceAll(`name: shop
services:
  migrate:
    IMAGE
    environment: [EXIT=0]
    volumes: ["data:/data"]
  web:
    IMAGE
    depends_on: [migrate]
    user: "${NOBODY_SETS_THIS}:${NOR_THIS}"
    cap_add: [IPC_LOCK]
    tmpfs: ["/tools:exec,uid=1000,gid=1000,mode=0700"]
    volumes: ["data:/data", "shared:/shared", "/proc:/host/proc:ro", "/sys:/host/sys:ro"]
    logging: {options: {tag: "{{.Name}}", max-size: 1m}}
  beside:
    IMAGE
    network_mode: service:web
    command: [lookup]
  machine:
    IMAGE
    network_mode: host
    command: [lookup]
  alone:
    IMAGE
    network_mode: none
    command: [lookup]
volumes:
  data:
  shared: {external: true}
`, "IMAGE", fmt.Sprintf("x-holdfast: {go: {dir: %q, package: ./test/e2e/server}}", repository(t))))
	a.run("up")
	if n := len(a.service("migrate").Replicas); n != 1 {
		t.Errorf("migrate ran %d times", n)
	}
	for _, service := range []string{"beside", "machine", "alone"} { // each looks for its own name
		if logs := a.run("logs", service); strings.Contains(logs, "no such host") || !strings.Contains(logs, ".") {
			t.Errorf("%s: %s", service, logs)
		}
	}
	web := a.ready("web")[0]
	if ids, err := n.Command("cat", fmt.Sprintf("/proc/%d/uid_map", web.Status.PID)).CombinedOutput(); err != nil || !strings.Contains(string(ids), "4294967295") {
		t.Errorf("web is to lock memory, which only the node's user namespace permits; its own maps %q, %v", ids, err)
	}
	if events := a.run("events"); !strings.Contains(events, "CAP_IPC_LOCK") {
		t.Errorf("events do not say why web has no user namespace:\n%s", events)
	}
	if got := a.mustIn("web", "get", "http://127.0.0.1:8080/note"); got != "from Docker" {
		t.Errorf("the note that was in Docker's volume is %q", got)
	}
	info, err := os.Stat(filepath.Join(n.DataDir(), "volumes", "shop_data", "_data", "notes"))
	if err != nil || info.Sys().(*syscall.Stat_t).Uid != 999 {
		t.Errorf("its file is %+v, %v", info, err)
	}
	// A one-off run inherits its service's configuration, except for command-line overrides, and
	// exits with its command's code.
	if r := a.Try(a.dir, "run", "--no-deps", "-e", "EXIT=7", "web"); r.Code != 7 || r.Out != "told to exit with 7\n" {
		t.Errorf("run ended with %d and printed %q:\n%s", r.Code, r.Out, r.Err)
	}
	if got, want := a.run("run", "web", "lookup", "web"), a.service("web").VIPs["default"].String(); strings.TrimSpace(got) != want {
		t.Errorf("a run finds web at %q, which is at %q", got, want)
	}
	if r := a.Try(a.dir, "run", "--entrypoint", "/absent", "web"); r.Code != 127 {
		t.Errorf("run of no program ended with %d: %s", r.Code, r.Err)
	}
	a.run("stop", "web")
	if n := len(a.ready("web")); n != 0 {
		t.Errorf("stopped, web has %d replicas", n)
	}
	a.run("start", "web")
	a.waitReady("web", 1)
	if ps := a.run("ps"); !strings.Contains(ps, "completed") {
		t.Errorf("ps does not say that migrate has completed:\n%s", ps)
	}
}

// If another program listens on the DNS port on all addresses, containers lose name resolution, and
// nothing else, until it exits.
func TestDNSPortConflict(t *testing.T) {
	t.Parallel()
	n := netlab.New(t, "one")
	taken := n.ListenPacket("0.0.0.0:7353")
	n.StartAgent()
	a := app{n, t.TempDir()}
	a.write(serverApp(t, 1, `VERSION=one`, ""))
	for _, command := range []string{"up", "doctor"} {
		if r := a.Try(a.dir, command); !strings.Contains(r.Out+r.Err, "containers cannot resolve names") {
			t.Errorf("%s ends with %d and says\n%s%s", command, r.Code, r.Out, r.Err)
		}
	}
	a.mustGet("/")
	taken.Close()
	a.Eventually(20*time.Second, "names resolve", func() error {
		_, err := a.get("/lookup?name=web")
		return err
	})
}
