package cli

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/holdfast/holdfast/internal/cli/command"
	routecmd "github.com/holdfast/holdfast/internal/cli/route"
)

func TestTopRoutes(t *testing.T) {
	r := newRig(t)
	out := r.ok("top", "--routes", "--app", "shop", "--interval", "100ms")
	const head = "SERVICE   ROUTE          REQUESTS   IN FLIGHT   P50    P95     P99     4XX   FAILED   IN"
	if !strings.HasPrefix(out, head) || strings.Count(out, "\n") != 2 || !strings.Contains(out, "≤1ms   ≤10ms   ≤10ms") {
		t.Errorf("top --routes printed\n%s", out)
	}
	var rows []routecmd.TrafficRow
	if err := json.Unmarshal([]byte(r.ok("top", "--routes", "--app", "shop", "--interval", "100ms", "--json")), &rows); err != nil {
		t.Fatal(err)
	}
	if len(rows) != 1 || rows[0].Route != "example.com/" || rows[0].InFlight != 4 || rows[0].P99 != 0.01 || rows[0].Failed*3 != rows[0].Rate {
		t.Errorf("in JSON %+v", rows)
	}
	if got := r.run("top", "--routes", "--advice"); got.code != command.ExitUsage {
		t.Errorf("both: %+v", got)
	}
}
