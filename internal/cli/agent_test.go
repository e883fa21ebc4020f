package cli

import (
	"context"
	"errors"
	"net/netip"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/internal/agent/config"
	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func TestAgentFlags(t *testing.T) {
	r := newRig(t)
	var got config.Agent
	r.env.Agent = func(_ context.Context, opt config.Agent) error { got = opt; return nil }
	r.env.Gateway = r.env.Agent
	r.ok("agent", "--data", "/d", "--run", "/r", "--node", "n", "--label", "disk=ssd", "--label", "zone=", "--http", ":81", "--https", ":444", "--http3", "off", "--acme-email", "a@b.test", "--acme-url", "https://ca.test/dir", "--acme-ca", "/ca.pem",
		"--registry", "off", "--cgroup-parent", "/c", "--dns", "1.1.1.1", "--dns", "[::1]:5353", "--access-log", "--hold", "3s", "--proxy-protocol", "10.1.2.3/8,192.0.2.7", "--proxy-protocol", "2001:db8::/32",
		"--client-connections", "200", "--otlp-endpoint", "http://c:4318", "--trace-sample", "0.5", "--trial", "1m", "--lease", "5s", "--pool-min", "1", "--pool-max", "4", "--log-format", "json", "--log-level", "warn")
	if got.Log == nil {
		t.Error("no log")
	}
	got.Log = nil
	want := config.Agent{
		DataDir: "/d", RunDir: "/r", NodeName: "n", Labels: map[string]string{"disk": "ssd", "zone": ""}, HTTP: ":81", HTTPS: ":444", HTTP3: "off",
		ACME: config.ACME{Email: "a@b.test", URL: "https://ca.test/dir", CA: "/ca.pem"}, Registry: "off",
		CgroupParent: "/c", Resolvers: []netip.AddrPort{netip.MustParseAddrPort("1.1.1.1:53"), netip.MustParseAddrPort("[::1]:5353")},
		Proxies: []netip.Prefix{
			netip.MustParsePrefix("10.0.0.0/8"), netip.MustParsePrefix("192.0.2.7/32"), netip.MustParsePrefix("2001:db8::/32"),
		},
		AccessLog: true, HoldFor: 3 * time.Second, Trial: time.Minute, Lease: 5 * time.Second, ClientConns: 200, OTLPEndpoint: "http://c:4318", TraceSample: 0.5, PoolMin: 1, PoolMax: 4,
	}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("options are\n%+v, want\n%+v", got, want)
	}
	r.ok("gateway", "--data", "/d", "--run", "/r", "--http", ":80", "--hold", "10s", "--access-log")
	if got.DataDir != "/d" || got.HoldFor != 10*time.Second {
		t.Errorf("the gateway's options are %+v", got)
	}
	r.vars["OTEL_EXPORTER_OTLP_ENDPOINT"] = "http://of-the-environment:4318"
	r.ok("agent")
	if got.OTLPEndpoint != "http://of-the-environment:4318" || got.TraceSample != 0.01 {
		t.Errorf("of the environment: %q, %v", got.OTLPEndpoint, got.TraceSample)
	}
	r.ok("agent", "--otlp-endpoint", "off")
	if got.OTLPEndpoint != "off" {
		t.Errorf("the flag does not go before the environment: %q", got.OTLPEndpoint)
	}
}

func TestAgentEnds(t *testing.T) {
	r := newRig(t)
	r.env.Agent = func(context.Context, config.Agent) error {
		return holdfast.Errorf(holdfast.ErrConflict, "another agent runs")
	}
	if got := r.run("agent"); got.code != command.ExitConflict || lastMessage(got.errout) != "another agent runs" {
		t.Errorf("%d %s", got.code, got.errout)
	}
	ctx, cancel := context.WithCancel(t.Context())
	r.ctx = ctx
	r.env.Agent = func(ctx context.Context, _ config.Agent) error { cancel(); return context.Cause(ctx) }
	if got := r.run("agent"); got.code != 0 {
		t.Errorf("asked to end: %d %s", got.code, got.errout)
	}
}

func TestSupervisorArguments(t *testing.T) {
	r := newRig(t)
	var got []string
	r.env.Supervisor = func(_ context.Context, args []string) error { got = args; return errors.New("no runtime") }
	res := r.run("supervisor", "--run", "/r", "x")
	if strings.Join(got, " ") != "--run /r x" || lastMessage(res.errout) != "supervisor: no runtime" {
		t.Errorf("supervisor got %q: %s", got, res.errout)
	}
}

func TestUnit(t *testing.T) {
	r := newRig(t)
	out := r.ok("agent", "install", "--print", "--http", ":8080", "--label", "a=100%", "--label", "b=two words", "--access-log")
	_, rest, _ := strings.Cut(out, "ExecStart=")
	_, words, _ := strings.Cut(strings.SplitN(rest, "\n", 2)[0], " ")
	if words != `agent --access-log=true --http=:8080 --label=a=100%% "--label=b=two words"` {
		t.Errorf("the unit runs %s", words)
	}
	if !strings.Contains(out, "KillMode=process\n") {
		t.Errorf("systemd would kill containers with the agent:\n%s", out)
	}
}
