package cli

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/spf13/pflag"

	"github.com/holdfast/holdfast/internal/cli/clitest"
	"github.com/holdfast/holdfast/internal/cli/command"
)

// TestComparison checks docs/reference/docker-compose.md against docker compose's commands and flags
// (testdata/docker-compose.txt) and against ours. Each of theirs must be listed, those marked as
// the same must exist, and those marked as accepted must have no effect.
func TestComparison(t *testing.T) {
	theirs, err := os.ReadFile(filepath.Join(clitest.Testdata, "docker-compose.txt"))
	if err != nil {
		t.Fatal(err)
	}
	text, err := os.ReadFile(filepath.Join(clitest.Testdata, "../../../docs/reference/docker-compose.md"))
	if err != nil {
		t.Fatal(err)
	}
	rows := map[string][]string{}
	for line := range strings.Lines(string(text)) {
		if cells := strings.Split(line, "|"); len(cells) == 6 {
			rows[strings.Trim(cells[1], " `")] = cells[2:5]
		}
	}
	root := newRoot(&command.CLI{Env: command.Env{Getenv: func(string) string { return "" }}})
	flag := regexp.MustCompile("`--([a-z-]+)")
	for line := range strings.Lines(string(theirs)) {
		name, flags, _ := strings.Cut(strings.TrimSpace(line), " ")
		row := rows[name]
		if row == nil {
			t.Errorf("%s has no row", name)
			continue
		}
		cmd, _, err := root.Find([]string{name})
		if name == "(all)" {
			cmd = root
		} else if err != nil || cmd == root {
			if strings.TrimSpace(row[2]) == "" || strings.TrimSpace(row[0]+row[1]) != "" {
				t.Errorf("we have no command %s, and its row does not say what to do", name)
			}
			continue
		}
		for _, f := range strings.Fields(flags) {
			if all := strings.Join(row, ""); !strings.Contains(all, "`"+f+"`") && !strings.Contains(all, "`"+f+"=") {
				t.Errorf("the row of %s lacks %s", name, f)
			}
		}
		cmd.Flags().VisitAll(func(f *pflag.Flag) {
			if _, idle := f.Value.(command.NoopFlag); idle && !strings.Contains(row[1], "`--"+f.Name) {
				t.Errorf("%s takes --%s and does nothing with it, which its row does not tell", name, f.Name)
			}
		})
		for i, cell := range row[:2] {
			for _, m := range flag.FindAllStringSubmatch(cell, -1) {
				f := cmd.Flag(m[1])
				if f == nil {
					t.Errorf("%s has no flag --%s", name, m[1])
					continue
				}
				if _, idle := f.Value.(command.NoopFlag); idle != (i == 1) {
					t.Errorf("%s --%s is in the wrong column", name, m[1])
				}
			}
		}
	}
}
