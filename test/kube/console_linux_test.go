package kube

import (
	"context"
	"net"

	"github.com/holdfast/holdfast/test/consoletest"
)

// testConsole uses the console through the Kubernetes API server, with a replicated database. It needs Chromium.
func testConsole(l lab) {
	s := l.withServers(l.install()).app("testdata/bank")
	s.run("up")
	s.await("safety", `no committed transaction`)
	s.run("alerts --fail-on critical")
	s.run("metrics setup", l.TempDir())
	dial := func(ctx context.Context, network, address string) (net.Conn, error) {
		return inNetwork(l, func() (net.Conn, error) { return new(net.Dialer).DialContext(ctx, network, address) })
	}
	p := consoletest.New(l.T)
	p.Open(consoletest.Start(l.T, dial, s.cli(s.dir, "console", "--no-browser")))
	p.See(".node", "holdfast-0")
	p.See(".node .strong", "primary")
	p.Eval("having('.node', 'primary').querySelector('a').click()")
	p.See(".outcome", "no committed transaction")
	p.Review("overview")

	p.Click(".node .body a", "db")
	p.See("h2", "Ready replicas")
	const primary = "having('tr', 'primary')?.firstChild.textContent"
	before := p.Eval(primary)
	p.Click("button", "Switch over")
	p.Click("dialog [type=submit]", "")
	p.Wait("(%s ?? %q) !== %[2]q", primary, before)
	p.Click(".tabs a", "Logs")
	p.See(".log", "ready to accept")
	p.Click(".tabs a", "Terminal")
	p.Click("button", "Open shell")
	p.Wait("/[#$]/.test(%s)", consoletest.TerminalText)
	p.Type("echo is$((6*7))\r")
	p.Wait("%s.includes('is42')", consoletest.TerminalText)
}
