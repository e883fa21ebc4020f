package server_test

import (
	"encoding/json"
	"flag"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/holdfast/holdfast/internal/server/servertest"
)

var rewrite = flag.Bool("rewrite", false, "rewrite docs/reference/api.md's table of operations")

// TestDocs checks the table of operations in docs/reference/api.md against the OpenAPI document. The -rewrite flag regenerates
// it.
func TestDocs(t *testing.T) {
	const mark = "<!-- The rest of this page is generated from the OpenAPI document: go test ./internal/server -rewrite -->\n"
	path := filepath.Join("..", "..", "docs", "reference", "api.md")
	text, err := os.ReadFile(path)
	check(t, err)
	head, _, ok := strings.Cut(string(text), mark)
	if !ok {
		t.Fatalf("%s lacks the line %s", path, mark)
	}
	want := head + mark + "\n## Operations\n\n| request | | query |\n|---|---|---|\n" + operationTable(t)
	if *rewrite {
		check(t, os.WriteFile(path, []byte(want), 0o644))
		return
	}
	if want != string(text) {
		t.Error("docs/reference/api.md is out of date: run go test ./internal/server -rewrite")
	}
}

func operationTable(t *testing.T) string {
	t.Helper()
	d := readDocument(t, servertest.Start(t).Client)
	var b strings.Builder
	for _, path := range slices.Sorted(maps.Keys(d.Paths)) {
		for _, method := range slices.Sorted(maps.Keys(d.Paths[path])) {
			var op operationDoc
			check(t, json.Unmarshal(d.Paths[path][method], &op))
			var query []string
			for _, p := range op.Parameters {
				if p.In == "query" {
					query = append(query, "`"+p.Name+"`")
				}
			}
			fmt.Fprintf(&b, "| `%s %s` | %s | %s |\n", strings.ToUpper(method), path, op.Summary, strings.Join(query, ", "))
		}
	}
	return b.String()
}
