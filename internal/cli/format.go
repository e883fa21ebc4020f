package cli

import (
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"text/template"

	"github.com/spf13/cobra"
)

// format is the value of docker compose's --format flag. "" and "table" select the default output.
// "json" and Go templates use docker compose's field names, for existing scripts. Use --json for
// the agent's own response.
type format string

func (f *format) register(cmd *cobra.Command) {
	cmd.Flags().StringVar((*string)(f), "format", "", "docker compose compatible output: json or a Go template")
}

// custom reports whether f selects something other than the default output.
func (f format) custom() bool { return !slices.Contains([]format{"", "table", "pretty"}, f) }

// printRows prints rows, which use docker compose's field names, in format f. JSON is one array if
// list is set, and otherwise one object per line.
func printRows[T any](a *app, f format, list bool, rows []T) error {
	switch {
	case f == "json" && list:
		return a.printLine(append([]T{}, rows...))
	case f == "json":
		for _, row := range rows {
			if err := a.printLine(row); err != nil {
				return err
			}
		}
		return nil
	}
	text, inTable := strings.CutPrefix(string(f), "table ")
	t, err := template.New("--format").Funcs(templateFuncs).Parse(strings.NewReplacer(`\t`, "\t", `\n`, "\n").Replace(text))
	if err != nil {
		return usage("--format %s: %s", f, err)
	}
	var names []string
	heads := map[string]string{}
	for _, field := range reflect.VisibleFields(reflect.TypeFor[T]()) {
		names = append(names, field.Name)
		heads[field.Name] = strings.ToUpper(field.Name)
	}
	out := &table{}
	add := func(row any) error {
		var line strings.Builder
		if err := t.Execute(&line, row); err != nil {
			return usage("--format %s: available fields: %s", f, strings.Join(names, ", "))
		}
		if !inTable {
			a.printf("%s\n", &line)
			return nil
		}
		out.rows = append(out.rows, strings.Split(line.String(), "\t"))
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
	return out.write(a.Stdout)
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
