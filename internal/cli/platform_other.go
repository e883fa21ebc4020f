//go:build !linux

package cli

import (
	"context"
	"io"

	"github.com/spf13/cobra"
)

// packVolume writes the contents of dir as a tar. Hard links become copies, and extended attributes
// are left out.
func packVolume(_ context.Context, dir string, w io.Writer) error { return packTar(w, dir, ".") }

func (a *app) agentStopCommand() *cobra.Command {
	return &cobra.Command{
		Use: "stop", Short: "Stop the agent (Linux only)",
		RunE: func(cmd *cobra.Command, _ []string) error { return a.stopAgent(cmd.Context()) },
	}
}

func (*app) stopAgent(context.Context) error { return needsLinux("holdfast agent stop") }

func (*app) purge(context.Context, string, bool) error { return needsLinux("holdfast agent uninstall") }

func (*app) agentProvisionCommand() *cobra.Command {
	return &cobra.Command{
		Use: "provision", Hidden: true,
		RunE: func(cmd *cobra.Command, _ []string) error { return needsLinux(cmd.CommandPath()) },
	}
}
