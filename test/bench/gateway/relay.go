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
func (b *bench) relay(ctx context.Context, rounds int) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	if _, err := b.spawn(ctx, loadCPU, self, "echo"); err != nil {
		return err
	}
	nginx, err := b.streamer(ctx)
	if err != nil {
		return err
	}
	haproxy, err := b.tcpHAProxy(ctx)
	if err != nil {
		return err
	}
	own, err := b.launch(ctx, "holdfast", 18160, proxyCPU, self, "serve", "loops", "18160", "relay", "18161", "18162")
	if err != nil {
		return err
	}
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
		err := b.turns(what, rounds, candidates, func(p *proxy) (sample, error) {
			port := p.tcp
			if r.network == "udp" {
				port = p.udp
			}
			return b.used(p, func() (sample, int, error) {
				return b.messages(ctx, self, r.network, port, r.conns, r.ask, r.answer, r.window)
			})
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// streamer is nginx as a relay.
func (b *bench) streamer(ctx context.Context) (*proxy, error) {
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
	path, err := b.write("stream.conf", conf)
	if err != nil {
		return nil, err
	}
	p, err := b.launch(ctx, "nginx", 18150, proxyCPU, "nginx", "-c", path)
	if err == nil {
		p.tcp, p.udp = 18151, 18152
	}
	return p, err
}

func (b *bench) tcpHAProxy(ctx context.Context) (*proxy, error) {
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
	path, err := b.write("relay.cfg", conf)
	if err != nil {
		return nil, err
	}
	p, err := b.launch(ctx, "haproxy", 18155, proxyCPU, "haproxy", "-db", "-f", path)
	if err == nil {
		p.tcp = 18156
	}
	return p, err
}

// seedRelay publishes the echo's ports at ports, of TCP and of UDP.
func seedRelay(tx *store.Tx, ports []string) error {
	var spec holdfast.Spec
	for i, protocol := range []string{"tcp", "udp"} {
		port, err := strconv.ParseUint(ports[i], 10, 16)
		if err != nil {
			return err
		}
		spec.Ports = append(spec.Ports, holdfast.Port{
			Protocol: protocol, Published: uint16(port), Target: echoPort, Mode: "ingress", HostIP: "127.0.0.1",
		})
	}
	return seed(tx, spec)
}

// told is the load generator's report.
type told struct {
	Messages int
	P99      time.Duration
	Took     time.Duration
}

// messages runs the load generator in a separate process.
func (b *bench) messages(ctx context.Context, self, network string, port int, numbers ...int) (r sample, done int, err error) {
	argv := []string{"-c", loadCPU, self, "messages", network, strconv.Itoa(port), b.length.String()}
	for _, n := range numbers {
		argv = append(argv, strconv.Itoa(n))
	}
	out, err := exec.CommandContext(ctx, "taskset", argv...).Output()
	if err != nil {
		var failed *exec.ExitError
		if errors.As(err, &failed) {
			err = fmt.Errorf("%w: %s", err, failed.Stderr)
		}
		return r, 0, fmt.Errorf("exchange messages: %w", err)
	}
	var t told
	if err := json.Unmarshal(out, &t); err != nil {
		return r, 0, fmt.Errorf("exchange messages: %w: %s", err, out)
	}
	if t.Messages == 0 {
		return r, 0, errors.New("exchange messages: none was answered")
	}
	return sample{rate: float64(t.Messages) / t.Took.Seconds(), p99: t.P99}, t.Messages, nil
}

// exchange is the load generator. It takes the arguments of messages.
func exchange(args []string) error {
	length, err := time.ParseDuration(args[2])
	if err != nil {
		return err
	}
	var n [4]int
	for i := range n {
		if n[i], err = strconv.Atoi(args[3+i]); err != nil {
			return err
		}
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
	if failed != nil {
		return failed
	}
	t := told{Messages: len(times), Took: time.Since(began)}
	if slices.Sort(times); len(times) > 0 {
		t.P99 = times[len(times)*99/100]
	}
	return json.NewEncoder(os.Stdout).Encode(t)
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
func serveEcho(ctx context.Context) error {
	for _, ip := range backends() {
		at := fmt.Sprintf("%s:%d", ip, echoPort)
		l, err := net.Listen("tcp", at)
		if err != nil {
			return err
		}
		go func() {
			for {
				c, err := l.Accept()
				if err != nil {
					return
				}
				go answerMessages(c)
			}
		}()
		u, err := net.ListenPacket("udp", at)
		if err != nil {
			return err
		}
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
	return nil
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
