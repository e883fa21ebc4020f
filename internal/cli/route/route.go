// Package route implements `holdfast route`, and the traffic table of `holdfast top --routes`.
package route

import (
	"cmp"
	"net/http"
	"net/url"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/cli/output"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Command returns the command `holdfast route`, with its subcommands.
func Command(cli *command.CLI) *cobra.Command {
	return command.Group("route", "Inspect the gateway's routes, and trust their local certificates",
		command.List(cli, "List the routes", (*api.Client).Routes, func(routes []api.RouteView) error {
			return routeTable(routes).Write(cli.Stdout)
		}),
		testCommand(cli), TrustCommand(cli),
	)
}

func testCommand(cli *command.CLI) *cobra.Command {
	var method string
	var header []string
	cmd := &cobra.Command{
		Use: "test URL", Short: "Explain which route matches a request for URL", Args: command.Args(1, 1),
		Example: "  holdfast route test http://shop.example.com/api/orders\n" +
			"  holdfast route test /api/orders        for any host\n" +
			"  holdfast route test -X POST -H 'X-Canary: 1' shop.example.com/api?v=2",
		RunE: func(cmd *cobra.Command, given []string) error {
			r, err := parseTarget(given[0])
			if err != nil {
				return err
			}
			r.Method, r.Header = strings.ToUpper(method), http.Header{}
			for _, line := range header {
				name, value, ok := strings.Cut(line, ":")
				if !ok {
					return command.Usagef("header %q: want 'Name: value'", line)
				}
				r.Header.Add(strings.TrimSpace(name), strings.TrimSpace(value))
			}
			m, err := cli.API().MatchRoute(cmd.Context(), r)
			if err != nil {
				return err
			}
			return printMatch(cli, given[0], m)
		},
	}
	cmd.Flags().StringVarP(&method, "method", "X", "GET", "`METHOD` of the request")
	cmd.Flags().StringArrayVarP(&header, "header", "H", nil, "`HEADER` of the request, as 'Name: value'")
	return cmd
}

func routeTable(routes []api.RouteView) *output.Table {
	t := output.NewTable("HOST", "PATH", "APP", "SERVICE", "PORT", "STRIP", "READY")
	for _, r := range routes {
		t.AddRow(cmp.Or(r.Route.Host, "*"), routePath(r.Route), r.App, r.Service,
			strconv.Itoa(int(r.Route.Port)), strconv.FormatBool(r.Route.Strip), strconv.Itoa(r.Ready))
	}
	return t
}

// routePath formats a route's path, with a marker for each match condition other than host and
// path.
func routePath(r holdfast.Route) string {
	text := cmp.Or(r.PathPrefix, "/")
	switch {
	case r.Regexp != "":
		text = "~" + r.Regexp
	case r.Exact:
		text = "=" + text
	}
	if len(r.Methods) > 0 {
		text += " " + strings.Join(r.Methods, ",")
	}
	for _, c := range r.Headers {
		text += " header " + c.Name
	}
	for _, c := range r.Query {
		text += " query " + c.Name
	}
	return text
}

// parseTarget splits a URL, with or without scheme, or a path.
func parseTarget(text string) (api.RouteRequest, error) {
	full := text
	if strings.HasPrefix(text, "/") || !strings.Contains(text, "://") {
		full = "http://" + text
	}
	u, err := url.Parse(full)
	if err != nil || u.Scheme != "http" && u.Scheme != "https" {
		return api.RouteRequest{}, command.Usagef("URL %q: want http://HOST/PATH, HOST/PATH or /PATH", text)
	}
	return api.RouteRequest{Host: u.Host, Path: cmp.Or(u.EscapedPath(), "/"), Query: u.RawQuery}, nil
}

func printMatch(cli *command.CLI, target string, m api.RouteMatch) error {
	if cli.JSON {
		return cli.PrintJSON(m)
	}
	if len(m.Candidates) > 0 {
		t := output.NewTable("ROUTE", "SERVICE", "REASON")
		for _, c := range m.Candidates {
			t.AddRow(c.Route, c.Service, c.Reason)
		}
		if err := t.Write(cli.Stdout); err != nil {
			return err
		}
	}
	if m.Refused != "" {
		return holdfast.Errorf(holdfast.ErrInvalid, "the gateway returns 400 for %s: %s", target, m.Refused)
	}
	if m.Route == "" {
		return holdfast.Errorf(holdfast.ErrNotFound, "no route matches %s: the gateway returns 404", target)
	}
	cli.Printf("\n%s goes to %s, which sees the path %s\n", target, m.Service, m.Forwarded)
	for _, step := range m.Steps {
		cli.Printf("gateway step: %s\n", step)
	}
	return nil
}
