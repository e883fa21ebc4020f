package cli

import (
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/holdfast/holdfast/internal/cli/clitest"
	"github.com/holdfast/holdfast/internal/cli/command"
)

func TestHelpFitsOnOneScreen(t *testing.T) {
	r := newRig(t)
	help := r.ok("--help")
	lines := strings.Split(strings.TrimSuffix(help, "\n"), "\n")
	if len(lines) > 40 {
		t.Errorf("the help has %d lines, want at most 40: put a command under a noun\n%s", len(lines), help)
	}
	for _, line := range lines {
		if utf8.RuneCountInString(line) > 100 {
			t.Errorf("wider than 100 columns: %s", line)
		}
	}
	if bare := r.ok([]string{}...); bare != help { // for nil, cobra reads os.Args
		t.Errorf("without a command, it printed\n%s", bare)
	}
	clitest.Golden(t, "help.txt", help)
}

func TestHelpCommand(t *testing.T) {
	r := newRig(t)
	if out := r.ok("__complete", ""); strings.Contains(out, "no-help") || !strings.Contains(out, "\nhelp\t") {
		t.Errorf("completion offers\n%s", out)
	}
	r.vars["HOLDFAST_CONTEXT"] = "missing"
	for _, topic := range []string{"", "volume", "volume export", "scale web"} {
		if got, want := r.ok(strings.Fields("help "+topic)...), r.ok(strings.Fields(topic+" --help")...); got != want {
			t.Errorf("help %s printed\n%s\nwant\n%s", topic, got, want)
		}
	}
	if got := r.run("help", "volume", "exprot"); got.code != command.ExitUsage || !strings.Contains(got.errout, `did you mean "export"`) {
		t.Errorf("help for an unknown command: exit code %d, %s", got.code, got.errout)
	}
}

// TestTopLevelSpellingsKeepWorking lists the commands that scripts may use without a noun.
func TestTopLevelSpellingsKeepWorking(t *testing.T) {
	const spellings = `agent alerts attach audit bench build cluster completion config console context cp create db disconnect doctor down drill
		events exec fleet history image images ingress inspect job kill kube logs ls metrics network node pause plan port port-forward promote
		ps pull push restart resume rm rollback route run safety scale secret sessions start stats stop top trust up upgrade version vm volume
		volumes wait watch`
	root := newRoot(&command.CLI{})
	for _, name := range strings.Fields(spellings) {
		if cmd, _, err := root.Find([]string{name}); err != nil || cmd == root {
			t.Errorf("holdfast %s is gone", name)
		}
	}
}

func TestShortcutsEqualTheirCommands(t *testing.T) {
	r := newRig(t)
	r.deployed()
	root := newRoot(&command.CLI{})
	for noun, names := range map[string]string{
		"service": "history promote pause resume disconnect bench",
		"cluster": "alerts audit metrics ingress upgrade",
		"node":    "doctor vm",
		"route":   "trust",
	} {
		for _, name := range strings.Fields(names) {
			if cmd, _, _ := root.Find([]string{name}); !cmd.Hidden {
				t.Errorf("holdfast %s is not hidden", name)
			}
			long := strings.ReplaceAll(r.ok(noun, name, "--help"), noun+" "+name, name)
			if short := strings.ReplaceAll(r.ok(name, "--help"), noun+" "+name, name); short != long {
				t.Errorf("holdfast %s differs from holdfast %s %[1]s:\n%[3]s\n%[4]s", name, noun, short, long)
			}
		}
	}
	for _, args := range [][]string{{"service", "history", "-p", "arcade", "web"}, {"cluster", "alerts"}} {
		if long, short := r.ok(args...), r.ok(args[1:]...); long == "" || long != short {
			t.Errorf("%q printed %q, and without the noun %q", args, long, short)
		}
	}
}
