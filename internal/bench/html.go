package bench

import (
	_ "embed"
	"html/template"
	"io"
)

//go:embed report.html
var page string

// WriteHTML writes the report as a page without scripts or external resources.
func (r *Report) WriteHTML(w io.Writer) error {
	t, err := template.New("report").Funcs(template.FuncMap{"bars": bars}).Parse(page)
	if err != nil {
		return err
	}
	return t.Execute(w, r)
}

// bar is one row of a chart.
type bar struct {
	Figure
	Name  string
	Width float64 // percent
}

// bars returns the chart of m. Two bars on one axis show a ratio, so the page draws them only if m has one.
func bars(m Metric) []bar {
	scale := 100 / max(m.Container.Value, m.VM.Value)
	return []bar{{m.Container, "Container", m.Container.Value * scale}, {m.VM, "VM", m.VM.Value * scale}}
}
