package app

import (
	"context"
	"fmt"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/cli/output"
	"github.com/holdfast/holdfast/internal/compose"
	"github.com/holdfast/holdfast/internal/plan"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// configFlags selects the output of config.
type configFlags struct {
	services, images, networks, volumes, profiles, variables, environment, explain, quiet bool

	hash, output, format string
}

// ConfigCommand returns the command `holdfast config`.
func ConfigCommand(cli *command.CLI) *cobra.Command {
	var f configFlags
	cmd := &cobra.Command{
		Use:   "config [SERVICE...]",
		Short: "Print the merged and resolved Compose file",
		Long: "Loads the Compose files as up does and prints them as one valid file, with variables and env files\n" +
			"resolved. Secret contents are omitted. Needs no agent.",
		Example: "  holdfast config -q && echo the file is valid\n" +
			"  holdfast config -o merged.yaml        one Compose file, without variables\n" +
			"  holdfast config --explain             what will run",
		Args: command.Args(0, -1),
		RunE: func(cmd *cobra.Command, services []string) error { return printConfig(cmd.Context(), cli, f, services) },
	}
	fl := cmd.Flags()
	fl.BoolVar(&f.services, "services", false, "print only service names")
	fl.BoolVar(&f.images, "images", false, "print only images")
	fl.BoolVar(&f.networks, "networks", false, "print only network names")
	fl.BoolVar(&f.volumes, "volumes", false, "print only volume names")
	fl.BoolVar(&f.profiles, "profiles", false, "print only profile names")
	fl.BoolVar(&f.variables, "variables", false, "print the variables that the files use, and their defaults")
	fl.BoolVar(&f.environment, "environment", false, "print the environment used for interpolation")
	fl.StringVar(&f.hash, "hash", "", "print the spec digests of SERVICE,SERVICE, or of all services for '*'")
	fl.BoolVar(&f.explain, "explain", false, "print the effective spec: all defaults, and each service's kind with the reason")
	fl.StringVar(&f.format, "format", "yaml", "yaml or json")
	fl.StringVarP(&f.output, "output", "o", "", "write to this file")
	fl.BoolVarP(&f.quiet, "quiet", "q", false, "only validate")
	return cmd
}

func printConfig(ctx context.Context, cli *command.CLI, f configFlags, services []string) error {
	if command.OneOf(f.format, "yaml", "json") != nil {
		return command.Usagef("--format %s: want yaml or json", f.format)
	}
	p, err := cli.LoadProject(ctx, services)
	if err != nil || f.quiet {
		return err
	}
	text, err := configText(ctx, cli, f, p)
	if err != nil || f.output == "" {
		cli.Printf("%s", text)
		return err
	}
	if err := os.WriteFile(f.output, text, 0o600); err != nil {
		return command.Usagef("--output: %s", err)
	}
	return nil
}

// configText returns the requested output for p: one list, or the whole project.
func configText(ctx context.Context, cli *command.CLI, f configFlags, p *compose.Project) ([]byte, error) {
	var lines []string
	asJSON := cli.JSON || f.format == "json"
	switch d := &p.Deployment; {
	case f.networks:
		lines = slices.Sorted(maps.Keys(d.Networks))
	case f.volumes:
		lines = slices.Sorted(maps.Keys(d.Volumes))
	case f.profiles:
		lines = p.Profiles()
	case f.environment:
		lines = p.Environment()
	case f.variables:
		all, err := p.Variables(ctx)
		if err != nil {
			return nil, err
		}
		t := output.NewTable("NAME", "REQUIRED", "DEFAULT VALUE", "ALTERNATE VALUE")
		for _, v := range all {
			t.AddRow(v.Name, strconv.FormatBool(v.Required), v.Default, v.Alternate)
		}
		lines = t.Lines()
	case f.hash != "":
		var err error
		if lines, err = hashes(d.Services, f.hash); err != nil {
			return nil, err
		}
	case f.services || f.images:
		for _, s := range d.Services {
			if f.services {
				lines = append(lines, s.Name)
			}
			if f.images {
				lines = append(lines, s.Image)
			}
		}
	case f.explain && asJSON:
		return compose.ResolvedJSON(p)
	case f.explain:
		return compose.Resolved(p) // includes the notes
	default:
		cli.PrintProjectNotes(p)
		return p.Model(asJSON)
	}
	if len(lines) == 0 {
		return nil, nil
	}
	return []byte(strings.Join(lines, "\n") + "\n"), nil
}

// hashes returns the spec digests of the selected services. "*" selects all.
func hashes(specs []holdfast.Spec, which string) ([]string, error) {
	var out, known []string
	names := strings.Split(which, ",")
	for _, s := range specs {
		known = append(known, s.Name)
		if which == "*" || slices.Contains(names, s.Name) {
			out = append(out, fmt.Sprintf("%s %s", s.Name, strings.TrimPrefix(plan.Digest(s), "sha256:")))
		}
	}
	for _, name := range names {
		if err := command.CheckName("service", name, known); err != nil && which != "*" {
			return nil, err
		}
	}
	return out, nil
}
