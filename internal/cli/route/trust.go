package route

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// trustStore is a system CA trust store.
type trustStore struct {
	dir    string   // directory for locally added CAs
	update []string // command that reloads dir
}

var debianTrust = trustStore{"/usr/local/share/ca-certificates", []string{"update-ca-certificates"}}

// TrustCommand returns the command `holdfast route trust`.
func TrustCommand(cli *command.CLI) *cobra.Command {
	var printOnly bool
	cmd := &cobra.Command{
		Use:   "trust",
		Short: "Trust the certificates of routes with tls: local on this machine",
		Long: "Routes with tls: local use certificates from the cluster's development CA. This adds its root to the\n" +
			"system trust store on Debian and Ubuntu, which curl and most programs use. For browsers with their\n" +
			"own store, import the output of --print.",
		Example: "  holdfast route trust                        needs root\n  holdfast route trust --print > root.pem",
		Args:    command.Args(0, 0),
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := cli.RequireLocal("route trust"); err != nil {
				return err
			}
			root, err := localRoot(cmd.Context(), cli)
			if err != nil {
				return err
			}
			if printOnly {
				_, err := cli.Stdout.Write(root)
				return err
			}
			path, err := debianTrust.install(cmd.Context(), root)
			if err != nil {
				return err
			}
			fmt.Fprintf(cli.Stdout, "trusted: %s\n", path)
			return nil
		},
	}
	cmd.Flags().BoolVar(&printOnly, "print", false, "only print the root certificate as PEM")
	return cmd
}

// localRoot fetches the root certificate from the local gateway, whose directory is next to the
// agent's socket.
func localRoot(ctx context.Context, cli *command.CLI) ([]byte, error) {
	socket := filepath.Join(filepath.Dir(cli.SocketPath()), "gateway/own/gateway.sock")
	client := http.Client{Timeout: 10 * time.Second, Transport: &http.Transport{
		DisableKeepAlives: true,
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return (&net.Dialer{}).DialContext(ctx, "unix", socket)
		},
	}}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://gateway/local-root.pem", nil)
	if err != nil {
		return nil, fmt.Errorf("create request: %w", err)
	}
	resp, err := client.Do(req)
	if err != nil {
		return nil, holdfast.Errorf(holdfast.ErrUnavailable, "cannot reach the gateway at %s: %w", socket, err)
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(io.LimitReader(resp.Body, 1<<20))
	if err != nil {
		return nil, fmt.Errorf("read root: %w", err)
	}
	if resp.StatusCode != http.StatusOK {
		return nil, holdfast.Errorf(holdfast.ErrUnavailable, "%s", strings.TrimSpace(string(body)))
	}
	return body, nil
}

// install adds root and returns the file that it is in.
func (s trustStore) install(ctx context.Context, root []byte) (string, error) {
	if _, err := exec.LookPath(s.update[0]); err != nil {
		return "", holdfast.Errorf(holdfast.ErrUnsupported, "this system has no %s: install the output of --print manually", s.update[0])
	}
	path := filepath.Join(s.dir, "holdfast-local.crt")
	if err := os.MkdirAll(s.dir, 0o755); err != nil {
		return "", fmt.Errorf("install root: %w", err)
	}
	if err := os.WriteFile(path, root, 0o644); err != nil { //nolint:gosec // a certificate is for all to read
		return "", fmt.Errorf("install root: %w", err)
	}
	out, err := exec.CommandContext(ctx, s.update[0], s.update[1:]...).CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("%s: %w: %s", s.update[0], err, strings.TrimSpace(string(out)))
	}
	return path, nil
}
