package main

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/bench/must"
)

// echoPort is where the backends of relayed TCP and UDP listen.
const echoPort = 18082

// relays lists the workloads: a request of ask bytes and a response of answer bytes, sent one at a
// time or pipelined.
var relays = []struct {
	network            string
	conns, ask, answer int
	window             int
}{
	{"tcp", 64, 200, 200, 1},
	{"tcp", 64, 16 << 10, 16 << 10, 1},
	{"tcp", 8, 8, 1 << 20, 1},
	{"udp", 64, 200, 200, 1},
	{"udp", 8, 1200, 1200, 32},
}

// relay measures TCP and UDP relays.
func (b *bench) relay(ctx context.Context, rounds int) {
	self := must.Get(os.Executable())
	b.spawn(ctx, loadCPU, self, "echo")
	nginx := b.streamer(ctx)
	haproxy := b.tcpHAProxy(ctx)
	own := b.gateway(ctx, "holdfast", "loops", 18160, "relay", "18161", "18162")
	own.tcp, own.udp = 18161, 18162
	for _, r := range relays {
		candidates := []*proxy{nginx, haproxy, own}
		if r.network == "udp" {
			candidates = []*proxy{nginx, own}
		}
		what := fmt.Sprintf("%s relay, %d bytes for %d, %d clients", strings.ToUpper(r.network), r.answer, r.ask, r.conns)
		if r.window > 1 {
			what += fmt.Sprintf(", %d at a time each", r.window)
		}
		b.turns(what, rounds, candidates, func(p *proxy) sample {
			port := p.tcp
			if r.network == "udp" {
				port = p.udp
			}
			return b.used(p, func() (sample, int) {
				return b.messages(ctx, self, r.network, port, r.conns, r.ask, r.answer, r.window)
			})
		})
	}
}

// streamer is nginx as a relay.
func (b *bench) streamer(ctx context.Context) *proxy {
	servers := ""
	for _, ip := range backends() {
		servers += fmt.Sprintf("server %s:%d; ", ip, echoPort)
	}
	http := "server { listen 127.0.0.1:18150; location / { return 200; } }"
	conf := "load_module /usr/lib/nginx/modules/ngx_stream_module.so;" + fmt.Sprintf(nginxCommon, b.dir, "stream", http) + fmt.Sprintf(`
stream {
	upstream u { %s }
	server { listen 127.0.0.1:18151; proxy_pass u; tcp_nodelay on; proxy_timeout 600s; }
	server { listen 127.0.0.1:18152 udp; proxy_pass u; proxy_timeout 60s; }
}
`, servers)
	p := b.launch(ctx, "nginx", 18150, proxyCPU, "nginx", "-c", b.write("stream.conf", conf))
	p.tcp, p.udp = 18151, 18152
	return p
}

func (b *bench) tcpHAProxy(ctx context.Context) *proxy {
	conf := `global
	maxconn 4000
	nbthread 1
defaults
	timeout connect 5s
	timeout client 600s
	timeout server 600s
frontend h
	mode http
	bind 127.0.0.1:18155
	monitor-uri /200
frontend f
	mode tcp
	option splice-auto
	bind 127.0.0.1:18156
	default_backend u
backend u
	mode tcp
	option splice-auto
`
	for i, ip := range backends() {
		conf += fmt.Sprintf("\tserver s%d %s:%d\n", i, ip, echoPort)
	}
	path := b.write("relay.cfg", conf)
	p := b.launch(ctx, "haproxy", 18155, proxyCPU, "haproxy", "-db", "-f", path)
	p.tcp = 18156
	return p
}

// seedRelay publishes the echo's ports at ports, of TCP and of UDP.
func seedRelay(tx *store.Tx, ports []string) {
	var spec holdfast.Spec
	for i, protocol := range []string{"tcp", "udp"} {
		port := must.Get(strconv.ParseUint(ports[i], 10, 16))
		spec.Ports = append(spec.Ports, holdfast.Port{
			Protocol: protocol, Published: uint16(port), Target: echoPort, Mode: "ingress", HostIP: "127.0.0.1",
		})
	}
	seed(tx, spec)
}

// told is the load generator's report.
type told struct {
	Messages int
	P99      time.Duration
	Took     time.Duration
}

// messages runs the load generator in a separate process.
func (b *bench) messages(ctx context.Context, self, network string, port int, numbers ...int) (r sample, done int) {
	argv := []string{"-c", loadCPU, self, "messages", network, strconv.Itoa(port), b.length.String()}
	for _, n := range numbers {
		argv = append(argv, strconv.Itoa(n))
	}
	out, err := exec.CommandContext(ctx, "taskset", argv...).Output()
	if failed, ok := errors.AsType[*exec.ExitError](err); ok {
		must.Failf("exchange messages: %w: %s", err, failed.Stderr)
	}
	must.Do(err)
	var t told
	if err := json.Unmarshal(out, &t); err != nil {
		must.Failf("exchange messages: %w: %s", err, out)
	}
	return sample{rate: float64(t.Messages) / t.Took.Seconds(), p99: t.P99}, t.Messages
}

// exchange is the load generator. It takes the arguments of messages.
func exchange(args []string) {
	length := must.Get(time.ParseDuration(args[2]))
	var n [4]int
	for i := range n {
		n[i] = must.Get(strconv.Atoi(args[3+i]))
	}
	conns, ask, answer, window := n[0], n[1], n[2], n[3]
	var mu sync.Mutex
	var times []time.Duration
	var failed error
	var all sync.WaitGroup
	began := time.Now()
	end := began.Add(length)
	for range conns {
		all.Go(func() {
			own, err := converse(args[0], "127.0.0.1:"+args[1], ask, answer, window, end)
			mu.Lock()
			defer mu.Unlock()
			times, failed = append(times, own...), errors.Join(failed, err)
		})
	}
	all.Wait()
	must.Do(failed)
	t := told{Messages: len(times), Took: time.Since(began)}
	if slices.Sort(times); len(times) > 0 {
		t.P99 = times[len(times)*99/100]
	}
	must.Do(json.NewEncoder(os.Stdout).Encode(t))
}

// converse runs one client and returns each message's latency.
func converse(network, at string, ask, answer, window int, end time.Time) ([]time.Duration, error) {
	c, err := net.Dial(network, at)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	question, buf := make([]byte, ask), make([]byte, answer)
	binary.BigEndian.PutUint32(question, uint32(ask))
	binary.BigEndian.PutUint32(question[4:], uint32(answer))
	var times []time.Duration
	for now := time.Now(); now.Before(end); now = time.Now() {
		_ = c.SetDeadline(now.Add(10 * time.Second))
		if network == "udp" {
			_ = c.SetDeadline(now.Add(200 * time.Millisecond)) // do not wait for lost messages
		}
		for range window {
			if _, err := c.Write(question); err != nil {
				return nil, err
			}
		}
		for range window {
			if network == "udp" {
				if _, err := c.Read(buf); err != nil {
					break
				}
			} else if _, err := io.ReadFull(c, buf); err != nil {
				return nil, err
			}
			times = append(times, time.Since(now))
		}
	}
	return times, nil
}

// serveEcho answers messages until ctx ends.
func serveEcho(ctx context.Context) {
	for _, ip := range backends() {
		at := fmt.Sprintf("%s:%d", ip, echoPort)
		l := must.Get(net.Listen("tcp", at))
		go func() {
			for {
				c, err := l.Accept()
				if err != nil {
					return
				}
				go answerMessages(c)
			}
		}()
		u := must.Get(net.ListenPacket("udp", at))
		_ = u.(*net.UDPConn).SetReadBuffer(4 << 20) // as much as the system allows
		go func() {
			buf := make([]byte, 64<<10)
			for {
				n, from, err := u.(*net.UDPConn).ReadFromUDPAddrPort(buf)
				if err != nil {
					return
				}
				_, _ = u.(*net.UDPConn).WriteToUDPAddrPort(buf[:n], from)
			}
		}()
	}
	<-ctx.Done()
}

func answerMessages(c net.Conn) {
	defer c.Close()
	head, buf := make([]byte, 8), make([]byte, 1<<20)
	for {
		if _, err := io.ReadFull(c, head); err != nil {
			return
		}
		ask, answer := binary.BigEndian.Uint32(head), binary.BigEndian.Uint32(head[4:])
		if ask < 8 || int(max(ask, answer)) > len(buf) {
			return
		}
		if _, err := io.ReadFull(c, buf[:ask-8]); err != nil {
			return
		}
		if _, err := c.Write(buf[:answer]); err != nil {
			return
		}
	}
}
