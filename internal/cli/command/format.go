package command

import (
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"text/template"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/cli/output"
)

// Format is the value of docker compose's --format flag. "" and "table" select the default output.
// "json" and Go templates use docker compose's field names, for existing scripts. Use --json for
// the agent's own response.
type Format string

// Register adds --format to cmd.
func (f *Format) Register(cmd *cobra.Command) {
	cmd.Flags().StringVar((*string)(f), "format", "", "docker compose compatible output: json or a Go template")
}

// IsCustom reports whether f selects something other than the default output.
func (f Format) IsCustom() bool { return !slices.Contains([]Format{"", "table", "pretty"}, f) }

// PrintRows prints rows, which use docker compose's field names, in format f. JSON is one array if
// list is set, and otherwise one object per line.
func PrintRows[T any](cli *CLI, f Format, list bool, rows []T) error {
	switch {
	case f == "json" && list:
		return cli.PrintJSONLine(append([]T{}, rows...))
	case f == "json":
		for _, row := range rows {
			if err := cli.PrintJSONLine(row); err != nil {
				return err
			}
		}
		return nil
	}
	text, inTable := strings.CutPrefix(string(f), "table ")
	t, err := template.New("--format").Funcs(templateFuncs).Parse(strings.NewReplacer(`\t`, "\t", `\n`, "\n").Replace(text))
	if err != nil {
		return Usagef("--format %s: %s", f, err)
	}
	var names []string
	heads := map[string]string{}
	for _, field := range reflect.VisibleFields(reflect.TypeFor[T]()) {
		names = append(names, field.Name)
		heads[field.Name] = strings.ToUpper(field.Name)
	}
	out := &output.Table{}
	add := func(row any) error {
		var line strings.Builder
		if err := t.Execute(&line, row); err != nil {
			return Usagef("--format %s: available fields: %s", f, strings.Join(names, ", "))
		}
		if !inTable {
			cli.Printf("%s\n", &line)
			return nil
		}
		out.Rows = append(out.Rows, strings.Split(line.String(), "\t"))
		return nil
	}
	if inTable {
		err = add(heads)
	}
	for _, row := range rows {
		if err != nil {
			return err
		}
		err = add(row)
	}
	if err != nil || !inTable {
		return err
	}
	return out.Write(cli.Stdout)
}

// templateFuncs is the supported subset of Docker's template functions.
var templateFuncs = template.FuncMap{
	"json": func(v any) (string, error) {
		text, err := json.Marshal(v)
		if err != nil {
			return "", fmt.Errorf("write JSON: %w", err)
		}
		return string(text), nil
	},
	"join": strings.Join, "lower": strings.ToLower, "upper": strings.ToUpper, "split": strings.Split,
}
