package command

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"iter"
	"strings"
	"time"

	"github.com/holdfast/holdfast/internal/cli/output"
	"github.com/holdfast/holdfast/pkg/api"
)

// PrintJSON prints v as one indented document.
func (cli *CLI) PrintJSON(v any) error { return cli.printJSON(v, "  ") }

// PrintJSONLine prints v as one line of JSON.
func (cli *CLI) PrintJSONLine(v any) error { return cli.printJSON(v, "") }

func (cli *CLI) printJSON(v any, indent string) error {
	enc := json.NewEncoder(cli.Stdout)
	enc.SetIndent("", indent)
	enc.SetEscapeHTML(false)
	if err := enc.Encode(v); err != nil {
		return fmt.Errorf("print: %w", err)
	}
	return nil
}

// PrintResult prints v with --json, and otherwise the formatted text.
func (cli *CLI) PrintResult(v any, format string, args ...any) error {
	if cli.JSON {
		return cli.PrintJSON(v)
	}
	cli.Printf(format, args...)
	return nil
}

// PrintLog prints each entry of a log as a line of JSON with --json, and otherwise as the text that line returns. A log that is
// followed ends with ctrl-c.
func PrintLog[T any](ctx context.Context, cli *CLI, entries iter.Seq2[T, error], follow bool, line func(T) string) error {
	defer cli.WatchQuorum(ctx, follow)()
	for e, err := range entries {
		switch {
		case err != nil && follow:
			return SilenceInterrupt(err)
		case err != nil:
		case cli.JSON:
			err = cli.PrintJSONLine(e)
		default:
			_, err = fmt.Fprintln(cli.Stdout, line(e))
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// TimeAgo formats t as "3m ago", or as "never" if it is zero.
func (cli *CLI) TimeAgo(t time.Time) string {
	if t.IsZero() {
		return "never"
	}
	return output.Duration(cli.Now().Sub(t)) + " ago"
}

// PrintNotes prints the server's remarks on a change to standard error.
func (cli *CLI) PrintNotes(changes api.Changes) {
	for _, n := range changes.Notes {
		cli.Note("%s %s: %s", cli.ErrStyle().Yellow("note:"), n.What, n.Reason)
	}
}

// RemoveEach removes names one by one and prints those that are gone.
func (cli *CLI) RemoveEach(names []string, remove func(string) error) error {
	for i, n := range names {
		if err := remove(n); err != nil {
			if cli.JSON && i > 0 {
				cli.Note("removed: %s", strings.Join(names[:i], ", "))
			}
			return err
		}
		if !cli.JSON {
			cli.Printf("removed %s\n", n)
		}
	}
	if cli.JSON {
		return cli.PrintJSON(map[string][]string{"removed": names})
	}
	return nil
}

// PrintPruned prints what a prune removed, or returns its error. noun names one of the removed objects.
func (cli *CLI) PrintPruned(p api.Pruned, noun string, err error) error {
	if err != nil {
		return err
	}
	if cli.JSON {
		return cli.PrintJSON(p)
	}
	for _, n := range p.Removed {
		cli.Printf("removed %s\n", n)
	}
	cli.Printf("removed %s, %s freed\n", output.Plural(len(p.Removed), noun), output.Size(p.FreedBytes))
	return nil
}

// StartProgress starts a progress display on standard error, so that standard output can be piped. The caller closes it.
func (cli *CLI) StartProgress(title string) *output.Progress {
	w := cli.Stderr
	if cli.Quiet {
		w = io.Discard
	}
	return output.NewProgress(w, output.IsTerminal(w) && cli.Getenv("TERM") != "dumb" && !cli.JSON && !cli.plain, cli.ErrStyle(), cli.Now, title)
}

// Printf prints to standard output.
func (cli *CLI) Printf(format string, args ...any) { fmt.Fprintf(cli.Stdout, format, args...) }

// Note prints a message to standard error.
func (cli *CLI) Note(format string, args ...any) { fmt.Fprintf(cli.Stderr, format+"\n", args...) }

// style is how text for w is coloured.
func (cli *CLI) style(w io.Writer) output.Style {
	return output.Style{On: !cli.noColor && cli.Getenv("NO_COLOR") == "" && cli.Getenv("TERM") != "dumb" && output.IsTerminal(w)}
}

// ErrStyle returns the style for standard error.
func (cli *CLI) ErrStyle() output.Style { return cli.style(cli.Stderr) }

// OutStyle returns the style for standard output.
func (cli *CLI) OutStyle() output.Style { return cli.style(cli.Stdout) }

// PrintSample prints one sample of a series: as a line of JSON, as a single table if once is set, or over the previous table.
func (cli *CLI) PrintSample(screen *output.Redraw, rows any, t *output.Table, once bool) error {
	switch {
	case cli.JSON:
		return cli.PrintJSONLine(rows)
	case once:
		return t.Write(cli.Stdout)
	}
	return screen.Draw(t.Lines())
}

// PrintChanges prints what a command changed or would change, with reasons. It prints none if there are no changes.
func (cli *CLI) PrintChanges(ctx context.Context, c api.Changes, none string) error {
	if cli.JSON {
		return cli.PrintJSON(c)
	}
	if len(c.Changes) == 0 {
		cli.Printf("%s\n", none)
		return nil
	}
	named := cli.NodeNamer(ctx)
	t := output.NewTable("CHANGE", "REASON")
	for _, ch := range c.Changes {
		t.AddRow(named.Replace(output.ShortDigests(ch.What)), named.Replace(output.ShortDigests(ch.Reason)))
	}
	return t.Write(cli.Stdout)
}
