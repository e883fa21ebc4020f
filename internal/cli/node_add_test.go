package cli

import (
	"strings"
	"testing"

	"github.com/holdfast/holdfast/internal/cli/command"
)

func TestNodeAddRejectsBadInputBeforeConnecting(t *testing.T) {
	t.Setenv("PATH", t.TempDir()) // no ssh
	for line, want := range map[string]string{
		"":                            "needs a machine",
		"a a":                         "given twice",
		"x=-oProxyCommand=evil":       "want [NAME=][USER@]HOST",
		"a/b=host":                    "a node name has",
		"a --role boss":               "want member or worker",
		"a -- --nonsense":             "unknown flag: --nonsense",
		"a -- b":                      `"b" is not a flag`,
		"a -- --token x":              "creates the join tokens itself",
		"a -- --data here":            "absolute paths",
		"a -- --node x":               "NAME=HOST",
		"a -- --listen off":           "need the cluster port",
		"a b -- --advertise 10.0.0.1": "applies to one machine",
	} {
		got := newRig(t).run(append([]string{"node", "add"}, strings.Fields(line)...)...)
		if got.code != command.ExitUsage || !strings.Contains(got.errout, want) {
			t.Errorf("node add %s: exit code %d: %s", line, got.code, got.errout)
		}
	}
}
