// Package contexts implements `holdfast context`. Its name is plural because its files import the standard library's context.
package contexts

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/cli/output"
	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Command returns the command `holdfast context`, with its subcommands.
func Command(cli *command.CLI) *cobra.Command {
	cmd := &cobra.Command{
		Use: "context", Short: "Manage contexts for remote clusters", Args: cobra.ArbitraryArgs, RunE: command.Unknown,
		Long: "A context holds a cluster's addresses and a user certificate. `holdfast cluster user add` creates\n" +
			"it. Contexts are stored in ~/.config/holdfast, readable only by you. Commands use the context named\n" +
			"by --context, HOLDFAST_CONTEXT or `holdfast context use`; \"local\" is the agent on this machine.",
	}
	cmd.AddCommand(addCommand(cli), listCommand(cli), useCommand(cli), removeCommand(cli))
	return cmd
}

func addCommand(cli *command.CLI) *cobra.Command {
	var use bool
	cmd := &cobra.Command{
		Use: "add NAME FILE", Short: "Save a context under a name; FILE - is standard input", Args: command.Args(2, 2),
		Long: "Delete FILE afterwards: it contains the user's private key.",
		Example: "  holdfast context add prod ada.context && rm ada.context\n" +
			"  ssh root@node holdfast cluster user add ada --role deployer --out - | holdfast context add prod - --use",
		RunE: func(_ *cobra.Command, given []string) error {
			name := given[0]
			if err := command.CheckContextName(name); err != nil {
				return err
			}
			all, err := cli.Contexts()
			if err != nil {
				return err
			}
			text, err := readContextFile(cli, given[1])
			if err != nil {
				return err
			}
			pass, err := cluster.ParseContext(text)
			if err != nil {
				return fmt.Errorf("read %s: %w", given[1], err)
			}
			if old, err := all.Read(name); err == nil && old.Cluster != pass.Cluster {
				return holdfast.Errorf(holdfast.ErrConflict, "context %s belongs to a different cluster: choose another name, or run holdfast context rm %s first", name, name)
			}
			if err := all.Write(name, pass); err != nil {
				return err
			}
			cli.Printf("%s: user %s of cluster %s, until %s\n", name, pass.User, pass.Cluster, pass.Expires().Local().Format(time.DateTime))
			if use {
				return all.Use(name)
			}
			cli.Note("use it with --context %s, or make it the default: holdfast context use %s", name, name)
			return nil
		},
	}
	cmd.Flags().BoolVar(&use, "use", false, "also make it the current context")
	return cmd
}

func readContextFile(cli *command.CLI, path string) ([]byte, error) {
	in := cli.Stdin
	if path != "-" {
		f, err := os.Open(path)
		if err != nil {
			return nil, holdfast.Errorf(holdfast.ErrInvalid, "read context: %w", err)
		}
		defer f.Close()
		in = f
	}
	text, err := io.ReadAll(io.LimitReader(in, cluster.MaxContext+1))
	if err != nil {
		return nil, fmt.Errorf("read context: %w", err)
	}
	return text, nil
}

// View is a context without its secrets.
type View struct {
	Name    string            `json:"name"`
	InUse   bool              `json:"inUse,omitempty"`
	User    string            `json:"user,omitempty"`
	Cluster string            `json:"cluster,omitempty"`
	Nodes   map[string]string `json:"nodes,omitempty"`
	Expires time.Time         `json:"expires,omitzero"`
	Error   string            `json:"error,omitempty"`
}

func listCommand(cli *command.CLI) *cobra.Command {
	return &cobra.Command{
		Use: "ls", Aliases: []string{"list"}, Short: "List the contexts", Args: command.Args(0, 0),
		RunE: func(*cobra.Command, []string) error {
			all, err := cli.Contexts()
			if err != nil {
				return err
			}
			chosen, err := cli.Endpoint()
			if err != nil {
				return err
			}
			views := []View{{Name: command.LocalContext}}
			for _, name := range all.Names() {
				v := View{Name: name}
				if pass, err := all.Read(name); err != nil {
					v.Error = err.Error()
				} else {
					v.User, v.Cluster, v.Nodes, v.Expires = pass.User, pass.Cluster, pass.Nodes, pass.Expires()
				}
				views = append(views, v)
			}
			for i := range views {
				views[i].InUse = views[i].Name == chosen.Context
			}
			if cli.JSON {
				return cli.PrintJSON(views)
			}
			return printContexts(cli, views)
		},
	}
}

func printContexts(cli *command.CLI, views []View) error {
	t := output.NewTable("CONTEXT", "USER", "CLUSTER", "NODES", "EXPIRES IN")
	for _, v := range views {
		name := v.Name
		if v.InUse {
			name += " *"
		}
		switch {
		case v.Name == command.LocalContext:
			t.AddRow(name, "", "", cli.SocketPath(), "")
		case v.Error != "":
			t.AddRow(name, "", "", "cannot be read", "")
		default:
			t.AddRow(name, v.User, v.Cluster, strings.Join(slices.Sorted(maps.Values(v.Nodes)), " "), output.ExpiresIn(cli.Now(), v.Expires))
		}
	}
	return t.Write(cli.Stdout)
}

func useCommand(cli *command.CLI) *cobra.Command {
	return &cobra.Command{
		Use: "use NAME", Short: "Set the current context; local is the agent on this machine", Args: command.Args(1, 1),
		ValidArgsFunction: cli.Complete(1, contextNames),
		RunE: func(_ *cobra.Command, given []string) error {
			all, err := cli.Contexts()
			if err != nil {
				return err
			}
			if given[0] != command.LocalContext {
				if _, err := all.Read(given[0]); err != nil {
					return err
				}
			}
			return all.Use(given[0])
		},
	}
}

func removeCommand(cli *command.CLI) *cobra.Command {
	return &cobra.Command{
		Use: "rm NAME...", Aliases: []string{"remove"}, Short: "Remove contexts from this machine; their users stay valid", Args: command.Args(1, -1),
		ValidArgsFunction: cli.Complete(-1, contextNames),
		RunE: func(_ *cobra.Command, given []string) error {
			all, err := cli.Contexts()
			if err != nil {
				return err
			}
			return cli.RemoveEach(given, func(name string) error {
				if err := command.CheckContextName(name); err != nil {
					return err
				}
				err := os.Remove(all.Path(name))
				if errors.Is(err, fs.ErrNotExist) {
					return command.CheckName("context", name, all.Names())
				}
				if err == nil && all.Current() == name {
					err = all.Use(command.LocalContext)
				}
				return err
			})
		},
	}
}

func contextNames(_ context.Context, cli *command.CLI) []string {
	all, err := cli.Contexts()
	if err != nil {
		return nil
	}
	return append(all.Names(), command.LocalContext)
}
