package compose_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/holdfast/holdfast/internal/compose"
)

// TestDocs checks that the tables in docs/reference/compose.md are those of the code; -rewrite writes them.
func TestDocs(t *testing.T) {
	name := filepath.Join("../..", "docs", "reference", "compose.md")
	data, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	got := between(t, string(data), "<!-- defaults:", defaultsTable())
	got = between(t, got, "<!-- keys:", keysTable())
	if got == string(data) {
		return
	}
	if !*rewrite {
		t.Fatal("docs/reference/compose.md is behind the tables in the code: go test ./internal/compose -rewrite writes it")
	}
	if err := os.WriteFile(name, []byte(got), 0o644); err != nil {
		t.Fatal(err)
	}
}

// between replaces what is between a marker's line and the end marker.
func between(t *testing.T, text, marker, table string) string {
	t.Helper()
	start := strings.Index(text, marker)
	if start < 0 {
		t.Fatalf("docs/reference/compose.md has no %s", marker)
	}
	start += strings.IndexByte(text[start:], '\n') + 1
	end := strings.Index(text[start:], "<!-- end -->")
	if end < 0 {
		t.Fatalf("docs/reference/compose.md has no end after %s", marker)
	}
	return text[:start] + table + text[start+end:]
}

func defaultsTable() string {
	var b strings.Builder
	b.WriteString("| Key | Default | Notes |\n|---|---|---|\n")
	for _, d := range compose.Defaults {
		fmt.Fprintf(&b, "| %s | %s | %s |\n", d.Key, d.Value, d.Why)
	}
	return b.String()
}

// keysTable renders the table of keys. Those of all containers are shown once, for services and jobs.
func keysTable() string {
	var b strings.Builder
	b.WriteString("`<name>` is a name that you choose, and `[]` is a list item. If a key is noted or refused, so are all keys below it. " +
		"The keys of `services.<name>` from `build` onward also apply to `jobs.<name>`.\n\n| Key | Support | Notes |\n|---|---|---|\n")
	services := map[string]bool{}
	for _, k := range compose.Keys() {
		if rest, ok := strings.CutPrefix(k.Path, "services.*."); ok {
			services[rest] = true
		}
		if rest, ok := strings.CutPrefix(k.Path, "jobs.*."); ok && services[rest] && rest != "profiles" {
			continue
		}
		note := strings.ReplaceAll(k.Note, "<", `\<`) // Markdown would take <name> for an HTML tag, and hide it
		fmt.Fprintf(&b, "| `%s` | %s | %s |\n", keyName(k.Path), k.State, note)
	}
	return b.String()
}

func keyName(path string) string {
	path = strings.ReplaceAll(path, ".[]", "[]")
	if rest, ok := strings.CutSuffix(path, "pre_start[].*"); ok {
		return rest + "pre_start[].<any other key of a container>"
	}
	return strings.ReplaceAll(path, "*", "<name>")
}
