package cli

import (
	"context"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func (a *app) alertsCommand() *cobra.Command {
	var failOn string
	cmd := &cobra.Command{
		Use: "alerts", Short: "List the problems that need an operator, and manage webhooks", Args: args(0, 0),
		Example: "  holdfast alerts --fail-on critical   exit with 1 if a node is dead or a service is down",
		RunE: func(cmd *cobra.Command, _ []string) error {
			level := holdfast.Severity(failOn)
			if level != "" && level != holdfast.SeverityCritical && level != holdfast.SeverityWarning {
				return usage("--fail-on %s: want critical or warning", failOn)
			}
			alerts, err := a.api().Alerts(cmd.Context())
			if err == nil {
				err = a.printAlerts(alerts)
			}
			if err == nil && len(alerts) > 0 && (level == holdfast.SeverityWarning || level == alerts[0].Severity) {
				return &exitError{code: exitFailed}
			}
			return err
		},
	}
	cmd.Flags().StringVar(&failOn, "fail-on", "", "exit with 1 if an alert has at least this severity: critical or warning")
	webhook := &cobra.Command{Use: "webhook", Short: "Manage the webhooks that are notified of alerts", Args: cobra.ArbitraryArgs, RunE: unknownCommand}
	webhook.AddCommand(a.webhookAddCommand(), a.webhookListCommand(), a.webhookTestCommand(), a.webhookRemoveCommand())
	cmd.AddCommand(webhook)
	return cmd
}

func (a *app) printAlerts(alerts []holdfast.Alert) error {
	if a.json {
		return a.printJSON(alerts)
	}
	if len(alerts) == 0 {
		a.printf("no alerts\n")
	}
	for _, alert := range alerts {
		head := alert.Name
		if !alert.Since.IsZero() {
			head += ", since " + a.timeAgo(alert.Since)
		}
		a.printf("%-9s %s\n%9s %s\n%9s %s\n", alert.Severity, head, "", printable(alert.Summary), "", printable(alert.Advice))
	}
	return nil
}

func (a *app) timeAgo(t time.Time) string {
	if t.IsZero() {
		return "never"
	}
	return age(a.Now().Sub(t)) + " ago"
}

func (a *app) webhookAddCommand() *cobra.Command {
	var r api.WebhookRequest
	cmd := &cobra.Command{
		Use: "add NAME", Short: "Add a Slack-compatible webhook; its URL is read from standard input", Args: args(1, -1),
		Long: "The webhook is notified when an alert starts and when it resolves, beginning with those that are firing now.\n" +
			"The URL is a secret: it is stored encrypted and never shown again. On a terminal, the command asks for it.",
		Example: "  holdfast alerts webhook add ops < slack-url.txt",
		RunE: func(cmd *cobra.Command, given []string) (err error) {
			if r.Name = given[0]; len(given) > 1 || !cluster.ValidName(r.Name) { // not quoted, because it may be the URL
				return usage("want one name of letters, digits and . _ @ -; pass the URL on standard input, because it is a secret")
			}
			if r.URL, err = a.readWebhookURL(cmd.Context()); err != nil {
				return fmt.Errorf("read the URL: %w", err)
			}
			if r.URL = strings.TrimSpace(r.URL); r.URL == "" {
				return usage("standard input has no URL: holdfast alerts webhook add %s < FILE", r.Name)
			}
			w, err := a.api().AddWebhook(cmd.Context(), r)
			if err != nil {
				return err
			}
			if a.json {
				return a.printJSON(w)
			}
			a.printf("webhook %s posts to %s\n", w.Name, w.Host)
			a.note("send a test message: holdfast alerts webhook test %s", w.Name)
			return nil
		},
	}
	cmd.Flags().BoolVar(&r.AllowHTTP, "allow-http", false, "accept a URL without TLS")
	return cmd
}

func (a *app) readWebhookURL(ctx context.Context) (string, error) {
	if f, ok := a.Stdin.(*os.File); ok && term.IsTerminal(int(f.Fd())) {
		return a.askSecret(ctx, "webhook URL")
	}
	text, err := io.ReadAll(io.LimitReader(a.Stdin, 16<<10))
	return string(text), err
}

func (a *app) webhookListCommand() *cobra.Command {
	return &cobra.Command{
		Use: "ls", Aliases: []string{"list"}, Short: "List the webhooks and their delivery status", Args: args(0, 0),
		RunE: func(cmd *cobra.Command, _ []string) error {
			webhooks, err := a.api().Webhooks(cmd.Context())
			if err != nil {
				return err
			}
			if a.json {
				return a.printJSON(webhooks)
			}
			t := newTable("WEBHOOK", "HOST", "DELIVERED", "QUEUED", "DROPPED", "ERROR")
			for _, w := range webhooks {
				t.row(w.Name, w.Host, a.timeAgo(w.Delivered), strconv.Itoa(w.Queued), strconv.Itoa(w.Dropped), w.Error)
			}
			return t.write(a.Stdout)
		},
	}
}

func (a *app) webhookTestCommand() *cobra.Command {
	return &cobra.Command{
		Use: "test NAME", Short: "Send a test message from the responding node", Args: args(1, 1), ValidArgsFunction: a.complete(1, a.webhookNames),
		RunE: func(cmd *cobra.Command, given []string) error {
			if err := a.api().TestWebhook(cmd.Context(), given[0]); err != nil {
				return err
			}
			if a.json {
				return a.printJSON(map[string]string{"delivered": given[0]})
			}
			a.printf("webhook %s accepted the test message\n", given[0])
			return nil
		},
	}
}

func (a *app) webhookRemoveCommand() *cobra.Command {
	return &cobra.Command{
		Use: "rm NAME...", Aliases: []string{"remove"}, Short: "Remove webhooks and discard their queues",
		Args: args(1, -1), ValidArgsFunction: a.complete(-1, a.webhookNames),
		RunE: func(cmd *cobra.Command, names []string) error {
			return a.removeEach(names, func(name string) error { return a.api().RemoveWebhook(cmd.Context(), name) })
		},
	}
}

func (a *app) webhookNames(ctx context.Context) (names []string) {
	webhooks, _ := a.api().Webhooks(ctx) // completion shows no errors
	for _, w := range webhooks {
		names = append(names, w.Name)
	}
	return names
}
