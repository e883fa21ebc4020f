package e2e

import (
	"flag"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/consoletest"
	"github.com/holdfast/holdfast/test/netlab"
)

var screenshots = flag.String("screenshots", "", "make TestConsole use every action, and save every page in both themes in this directory")

const consoleApp = `name: shop
services:
  web:
    x-holdfast:
      go: {dir: %q, package: ./test/e2e/server}
      route: {path: /, port: 8080}
      sessions: shared
    environment: [VERSION=%s, API_KEY=hunter2-%[2]s]
    deploy: {replicas: 3, update_config: {monitor: 1s, parallelism: 3}, resources: {limits: {memory: %s}}}
  db:
    image: %s
    environment: %s
    volumes: [data:%s]
    x-holdfast: {database: postgres}
    deploy: {replicas: 3}
  worker:
    image: %[4]s
    init: true
    command: [sh, -c, 'echo "<img src=x onerror=alert(1)>"; i=0; while sleep 1; do i=$$((i+1)); echo "resized photo $$i"; done']
    volumes: [uploads:%[6]s]
    x-holdfast: {kind: stateful}
volumes:
  data:
  uploads:
    x-holdfast: {snapshots: {every: 1m, copies: 1}}
`

// consoleUser is a browser with the console of consoleApp.
type consoleUser struct {
	*consoletest.Page
	shop *bank
}

func (u consoleUser) visit(page string) { u.Eval("location.hash = %q", page) }

func (u consoleUser) confirm(command string) {
	u.shop.T.Helper()
	u.See("dialog .command", command)
	u.Click("dialog [type=submit]", "")
	u.Wait("!all('dialog').length")
}

// onMap is the selector of a node's card.
func onMap(n *netlab.Node) string { return fmt.Sprintf(".node[aria-label=%q]", n.Name) }

// TestConsole uses the console in Chromium against three nodes, as a viewer and as an admin, through a failover and a loss of quorum.
func TestConsole(t *testing.T) {
	s := three(t) // not parallel: Chromium would starve the heartbeats of other tests
	b := newBank(t, s, engineOf(t, holdfast.Postgres))
	for _, release := range [][2]string{{"v1", "128M"}, {"v2", "256M"}} {
		b.write(fmt.Sprintf(consoleApp, repository(t), release[0], release[1], b.image, b.env, b.dataDir))
		b.run("up")
	}
	b.protected(b.Node, 2)
	u := consoleUser{consoletest.New(t), b}
	u.Screenshots = *screenshots

	l := laptop{b.Node, t.TempDir()}
	l.join(b.Node, "vic", "--role", "viewer")
	u.asViewer(consoletest.Start(t, b.Dial, l.command(l.home, "--context", "vic", "console", "--no-browser", "/services/shop/web")))

	u.Open(consoletest.Start(t, b.Dial, l.command(l.home, "--socket", b.Socket(), "console", "--no-browser")))
	u.See(".totals", "7 / 7")
	u.See(".node .badge", "leader") // of the sessions
	u.changesAService()
	u.readsLogsAndUsesAShell()
	for _, page := range [][3]string{{"gs", "services", "Healthy"}, {"gt", "state", "synchronous"}, {"ge", "events", "service.scaled"}, {"ga", "audit", "exec"}} {
		u.Type(page[0])
		u.See("td", page[2])
		u.Review(page[1])
	}
	u.See("td", "user vic")

	if primary, _ := b.protected(b.Node, 2); primary == b.Node { // the console's node must survive
		b.run("db", "switchover")
	}
	primary, standbys := b.protected(b.Node, 2)
	u.Type("go")
	u.See(onMap(primary), "primary")
	u.Click(onMap(primary)+" h2 a", "")
	u.See(".outcome", "for the failover")
	u.Wait("!having('.badge', 'Unknown')")
	u.Review("node")
	if *screenshots != "" {
		u.drillsAndDrains(primary)
	}
	u.visit("/")
	primary.PowerOff()
	u.See(onMap(primary), "Dead")
	u.See(".problems", primary.Name)
	u.See(".node.alive .badge.strong", "primary")
	u.See(".problems", "failed over")
	u.Review("failover")

	standbys[1-slices.Index(standbys, b.Node)].PowerOff()
	u.seesNothingHealthy("No quorum")
	b.KillAgent()
	u.seesNothingHealthy("Disconnected")
}

func (u consoleUser) asViewer(link string) {
	u.Open(link)
	u.See(".legend", "3 of 3 ready")
	if buttons := u.Eval("all('main button').map(b => b.textContent)"); buttons != "" {
		u.shop.T.Errorf("a viewer is offered %s", buttons)
	}
	refusal := u.Eval(`await (await import('/api.js')).post('/v1/apps/shop/services/web/scale', {replicas: 0}).catch(e => e.message)`)
	if !strings.Contains(refusal, "it needs the role deployer") {
		u.shop.T.Errorf("a viewer's request to scale: %s", refusal)
	}
	u.Click("button", "Log out")
	u.See("h1", "Log in")
	u.Open(link)
	u.See(".notice", "already used")
	u.Review("login")
}

func (u consoleUser) changesAService() {
	u.Click(".node a", "web")
	u.Click("button", "Scale")
	u.Fill("dialog input", "0")
	u.Wait("all('dialog .danger')[0]?.disabled")
	u.Fill("dialog input[autocomplete]", "web")
	u.Wait("all('dialog .danger')[0].disabled === false")
	u.Fill("dialog input", "9")
	u.See(".preview", "9")
	u.Review("scale")
	u.confirm("scale web=9 --app shop")
	u.See(".legend", "9 of 9 ready")

	u.Click(".tabs a", "Releases")
	u.See("ins", "256 MiB")
	u.See("td", "process.env.API_KEY")
	u.Wait("!document.body.innerHTML.includes('hunter2')")
	u.Review("releases")
	u.Click(".releases button", "Roll back")
	u.confirm("rollback web 1 --app shop")
	u.Wait("!having('.legend', 'Release 2') && having('.legend', 'Healthy')")
	if got := u.shop.mustGet("/"); !strings.HasPrefix(got, "v1 ") {
		u.shop.T.Errorf("after the rollback, web answers %q", got)
	}

	u.Click(".tabs a", "Metrics")
	u.shop.underLoad(20, "/", func() {
		u.Wait(`/[1-9].*\/s/.test(having('.u-series', 'Rate')?.textContent) && having('.u-series', 'MiB')`)
	})
	if *screenshots != "" {
		u.shop.underLoad(80, "/", func() { time.Sleep(30 * time.Second) }) // gives the charts a shape
	}
	u.See("details", "service.scaled")
	u.Review("service")
}

func (u consoleUser) readsLogsAndUsesAShell() {
	u.visit("/services/shop/worker/logs")
	u.See(".log", "<img src=x onerror=alert(1)>")
	u.Wait("all('.log > div').length > %s", u.Eval("all('.log > div').length")) // it is live
	u.Review("logs")
	u.Type("/onerror")
	u.Wait("all('.log > div').length === 1 && location.hash.endsWith('?q=onerror') && !all('.log img').length")

	u.Click(".tabs a", "Terminal")
	u.Click("button", "Open shell")
	u.Wait("%s.includes('#')", consoletest.TerminalText)
	u.Type("yes flood\r")
	u.Wait("%s.includes('floodflood')", consoletest.TerminalText)
	if *screenshots != "" {
		time.Sleep(4 * time.Second) // fills all buffers
	}
	interrupted := time.Now()
	u.Eval(`all('iframe')[0].contentWindow.terminal.input('\x03')`)
	u.Wait("%s.trim().endsWith('#')", consoletest.TerminalText)
	u.shop.T.Logf("the prompt returned %v after ctrl-c", time.Since(interrupted))
	u.Type("ls -l /; echo is$((6*7))\r")
	u.Wait("%s.includes('is42')", consoletest.TerminalText)
	u.Review("terminal")
	u.Type("exit 3\r")
	u.See(".notice", "exited with code 3")
	u.Eval("(window.focus(), document.activeElement.blur())")
}

// drillsAndDrains uses the remaining actions. It starts with the primary's node selected, and leaves the primary there.
func (u consoleUser) drillsAndDrains(primary *netlab.Node) {
	acknowledge := func() {
		if u.Wait("all('.preview')[0] && !having('.preview', 'Planning…')"); u.Eval("all('dialog .danger').length") == "1" {
			u.Wait("all('dialog .danger')[0].disabled")
			u.Fill("dialog input[autocomplete]", primary.Name)
		}
	}
	u.Click("button", "Drill")
	acknowledge()
	u.Review("confirm")
	u.confirm("--on " + primary.Name)
	u.See(".timeline", "database.promoted")
	u.Review("drill")
	u.See(".badge", "Recovered")
	u.Click("button", "Close")

	u.visit("/nodes/" + primary.Name)
	u.Click("button", "Drain")
	acknowledge()
	u.confirm("node drain " + primary.Name)
	u.Wait("having(%q, 'Drained') && !having(%q, 'web') && !having(%[2]q, 'worker')", onMap(primary), onMap(primary)+" a")
	u.Click("button", "Undrain")
	u.confirm("node undrain")

	u.visit("/services/shop/web")
	before := u.shop.waitReady("web", 9)
	u.Click("button", "Restart")
	u.confirm("restart web")
	u.See("h2", "Rolling out")
	u.Review("rollout")
	u.Wait("!having('td', %q) && having('.legend', 'Healthy')", before[0].ID)
	u.Click("button", "Drill")
	u.confirm("kill shop-web-")
	u.See(".badge", "Recovered")
	u.Click("button", "Close")

	if _, standbys := u.shop.protected(u.shop.Node, 2); !slices.Contains(standbys, primary) {
		u.shop.T.Fatalf("the primary is still on %s after the drill", primary.Name)
	}
	u.visit("/services/shop/db")
	u.See("td", "synchronous")
	u.Review("database")
	u.Click("button", "Switch over")
	u.Wait("(e => e && (e.value = %q, e.dispatchEvent(new Event('input'))))(all('dialog select')[0])", primary.Name)
	u.confirm("db switchover db --node " + primary.Name)
	u.visit("/")
	u.See(onMap(primary)+" .strong", "primary")
	u.shop.protected(u.shop.Node, 2)
	u.Review("overview")
}

func (u consoleUser) seesNothingHealthy(notice string) {
	u.See(".notice", notice)
	u.Wait("having('h1', 'unknown') && !all('.badge.good').length")
	u.Review(strings.ToLower(strings.ReplaceAll(notice, " ", "-")))
}
