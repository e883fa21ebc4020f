package cluster

import (
	"context"
	"fmt"
	"io"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/cli/output"
	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// AlertsCommand returns the command `holdfast cluster alerts`, with its subcommands.
func AlertsCommand(cli *command.CLI) *cobra.Command {
	var failOn string
	cmd := &cobra.Command{
		Use: "alerts", Short: "List the problems that need an operator, and manage webhooks", Args: command.Args(0, 0),
		Example: "  holdfast cluster alerts --fail-on critical   exit with 1 if a node is dead or a service is down",
		RunE: func(cmd *cobra.Command, _ []string) error {
			level := holdfast.Severity(failOn)
			if level != "" && level != holdfast.SeverityCritical && level != holdfast.SeverityWarning {
				return command.Usagef("--fail-on %s: want critical or warning", failOn)
			}
			alerts, err := cli.API().Alerts(cmd.Context())
			if err == nil {
				err = printAlerts(cli, alerts)
			}
			if err == nil && len(alerts) > 0 && (level == holdfast.SeverityWarning || level == alerts[0].Severity) {
				return &command.ExitError{Code: command.ExitFailed}
			}
			return err
		},
	}
	cmd.Flags().StringVar(&failOn, "fail-on", "", "exit with 1 if an alert has at least this severity: critical or warning")
	cmd.AddCommand(command.Group("webhook", "Manage the webhooks that are notified of alerts",
		webhookAddCommand(cli), webhookListCommand(cli), webhookTestCommand(cli),
		command.Remove(cli, "NAME", "Remove webhooks and discard their queues", webhookNames, (*api.Client).RemoveWebhook),
	))
	return cmd
}

func printAlerts(cli *command.CLI, alerts []holdfast.Alert) error {
	if cli.JSON {
		return cli.PrintJSON(alerts)
	}
	if len(alerts) == 0 {
		cli.Printf("no alerts\n")
	}
	for _, alert := range alerts {
		head := alert.Name
		if !alert.Since.IsZero() {
			head += ", since " + cli.TimeAgo(alert.Since)
		}
		cli.Printf("%-9s %s\n%9s %s\n%9s %s\n", alert.Severity, head, "", output.Printable(alert.Summary), "", output.Printable(alert.Advice))
	}
	return nil
}

func webhookAddCommand(cli *command.CLI) *cobra.Command {
	var r api.WebhookRequest
	cmd := &cobra.Command{
		Use: "add NAME", Short: "Add a Slack-compatible webhook; its URL is read from standard input", Args: command.Args(1, -1),
		Long: "The webhook is notified when an alert starts and when it resolves, beginning with those that are firing now.\n" +
			"The URL is a secret: it is stored encrypted and never shown again. On a terminal, the command asks for it.",
		Example: "  holdfast cluster alerts webhook add ops < slack-url.txt",
		RunE: func(cmd *cobra.Command, given []string) (err error) {
			if r.Name = given[0]; len(given) > 1 || !cluster.ValidName(r.Name) { // not quoted, because it may be the URL
				return command.Usagef("want one name of letters, digits and . _ @ -; pass the URL on standard input, because it is a secret")
			}
			if r.URL, err = readWebhookURL(cmd.Context(), cli); err != nil {
				return fmt.Errorf("read the URL: %w", err)
			}
			if r.URL = strings.TrimSpace(r.URL); r.URL == "" {
				return command.Usagef("standard input has no URL: holdfast cluster alerts webhook add %s < FILE", r.Name)
			}
			w, err := cli.API().AddWebhook(cmd.Context(), r)
			if err != nil {
				return err
			}
			if cli.JSON {
				return cli.PrintJSON(w)
			}
			cli.Printf("webhook %s posts to %s\n", w.Name, w.Host)
			cli.Note("send a test message: holdfast cluster alerts webhook test %s", w.Name)
			return nil
		},
	}
	cmd.Flags().BoolVar(&r.AllowHTTP, "allow-http", false, "accept a URL without TLS")
	return cmd
}

func readWebhookURL(ctx context.Context, cli *command.CLI) (string, error) {
	if output.IsTerminal(cli.Stdin) {
		return cli.AskSecret(ctx, "webhook URL")
	}
	text, err := io.ReadAll(io.LimitReader(cli.Stdin, 16<<10))
	return string(text), err
}

func webhookListCommand(cli *command.CLI) *cobra.Command {
	return command.List(cli, "List the webhooks and their delivery status", (*api.Client).Webhooks, func(webhooks []api.WebhookView) error {
		t := output.NewTable("WEBHOOK", "HOST", "DELIVERED", "QUEUED", "DROPPED", "ERROR")
		for _, w := range webhooks {
			t.AddRow(w.Name, w.Host, cli.TimeAgo(w.Delivered), strconv.Itoa(w.Queued), strconv.Itoa(w.Dropped), w.Error)
		}
		return t.Write(cli.Stdout)
	})
}

func webhookTestCommand(cli *command.CLI) *cobra.Command {
	return &cobra.Command{
		Use: "test NAME", Short: "Send a test message from the responding node", Args: command.Args(1, 1), ValidArgsFunction: cli.Complete(1, webhookNames),
		RunE: func(cmd *cobra.Command, given []string) error {
			if err := cli.API().TestWebhook(cmd.Context(), given[0]); err != nil {
				return err
			}
			return cli.PrintResult(map[string]string{"delivered": given[0]}, "webhook %s accepted the test message\n", given[0])
		},
	}
}

func webhookNames(ctx context.Context, cli *command.CLI) []string {
	webhooks, _ := cli.API().Webhooks(ctx) // completion shows no errors
	return command.NamesOf(webhooks, func(w api.WebhookView) string { return w.Name })
}
