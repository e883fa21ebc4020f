package gatewayproc

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/holdfast/holdfast/internal/agent/subprocess"
	"github.com/holdfast/holdfast/internal/gateway"
	"github.com/holdfast/holdfast/pkg/api"
)

// Monitor tracks why clients cannot reach the node's services: the gateway does not run, or cannot
// open a port.
type Monitor struct {
	cfg    Config
	client *http.Client // of the gateway
	log    *slog.Logger

	mu     sync.Mutex
	failed error // why the gateway's process failed to start; nil if it runs
	logged []api.Problem
}

// NewMonitor returns a Monitor of this node's gateway.
func NewMonitor(cfg Config) *Monitor {
	return &Monitor{cfg: cfg, client: subprocess.UnixClient(cfg.Home().Socket()), log: cfg.Log}
}

// portsTimeout bounds how long a busy or starting gateway may delay an API response.
const portsTimeout = 300 * time.Millisecond

// Problems returns the gateway's current problems. A gateway that does not respond, and did not
// fail to start, is being replaced and has none.
func (p *Monitor) Problems(ctx context.Context) []api.Problem {
	p.mu.Lock()
	failed := p.failed
	p.mu.Unlock()
	if failed != nil {
		return []api.Problem{{What: "the gateway is not running: " + failed.Error(), Advice: "see " + p.cfg.logFile()}}
	}
	ctx, cancel := context.WithTimeout(ctx, portsTimeout)
	defer cancel()
	status, err := getPorts(ctx, p.client)
	if err != nil {
		return nil
	}
	return status.problems()
}

// Review records the result of the watchdog's last attempt, and logs problems that appeared or
// disappeared.
func (p *Monitor) Review(ctx context.Context, failed error) {
	p.mu.Lock()
	p.failed = failed
	p.mu.Unlock()
	now := p.Problems(ctx)
	for _, n := range now {
		if !slices.Contains(p.logged, n) {
			p.log.Error(n.What, append([]any{"advice", n.Advice}, logAttrs(n)...)...)
		}
	}
	for _, t := range p.logged {
		if !slices.Contains(now, t) {
			p.log.Info("resolved: "+t.What, logAttrs(t)...)
		}
	}
	p.logged = now
}

// logAttrs returns the log attributes of a problem's service.
func logAttrs(p api.Problem) []any {
	if p.App == "" {
		return nil
	}
	return []any{"app", p.App, "service", p.Service}
}

// gatewayStatus is the response of the admin socket's /ports.
type gatewayStatus struct {
	Ports    []gateway.PortStatus `json:"ports"`
	Problems []api.Problem        `json:"problems"` // of DNS, and of routes and ports left out of the table
}

func gatewayStatusOf(gw *gateway.Gateway, names *dnsServer) gatewayStatus {
	st := gatewayStatus{Ports: gw.Ports(), Problems: names.problems()}
	for _, p := range gw.Table().Problems {
		st.Problems = append(st.Problems, api.Problem{App: p.App, Service: p.Service, What: p.What + ": " + p.Why})
	}
	return st
}

func getPorts(ctx context.Context, client *http.Client) (st gatewayStatus, err error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://gateway/ports", nil)
	if err != nil {
		return st, fmt.Errorf("create request: %w", err)
	}
	resp, err := client.Do(req)
	if err != nil {
		return st, fmt.Errorf("query gateway: %w", err)
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return st, errors.New("query gateway: " + resp.Status)
	}
	if err := json.NewDecoder(resp.Body).Decode(&st); err != nil {
		return st, fmt.Errorf("query gateway: %w", err)
	}
	return st, nil
}

// problems returns st.Problems, and a problem for each port that is not open.
func (st gatewayStatus) problems() []api.Problem {
	out := st.Problems
	for _, p := range st.Ports {
		if p.Error == "" {
			continue
		}
		app, service, _ := strings.Cut(p.Service, "/")
		what := "published port is not open: "
		if p.Routes != "" {
			what = fmt.Sprintf("its routes are not served over %s: ", p.Routes)
		}
		out = append(out, api.Problem{App: app, Service: service, What: what + p.Error, Advice: portAdvice(p)})
	}
	return out
}

const publishAnother = "publish another port in the Compose file"

// portAdvice says what to do about a port that cannot be opened.
func portAdvice(p gateway.PortStatus) string {
	other := publishAnother
	switch p.Routes {
	case gateway.HTTP:
		other = "run the agent with another --http, such as --http :8080"
	case gateway.HTTPS:
		other = "run the agent with another --https, such as --https :8443"
	}
	protocol, addr, _ := strings.Cut(p.Listen, " ")
	_, port, err := net.SplitHostPort(addr)
	if err != nil || !strings.Contains(p.Error, "is taken") {
		return other
	}
	return portHolderAdvice(protocol, port, other)
}

// portHolderAdvice tells how to find the program that has a port.
func portHolderAdvice(protocol, port, other string) string {
	flags := "-ltnp"
	if protocol == "udp" {
		flags = "-lunp"
	}
	return fmt.Sprintf("ss %s 'sport = :%s' shows the program; stop it, or %s", flags, port, other)
}

// PublishedPortAdvice says what to do about a published port that another program has.
func PublishedPortAdvice(protocol, port string) string {
	return portHolderAdvice(protocol, port, publishAnother)
}
