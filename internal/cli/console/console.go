// Package console implements `holdfast console`. The console itself is in internal/console.
package console

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"html"
	"net"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/cli/output"
	"github.com/holdfast/holdfast/internal/console"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

type consoleOptions struct {
	listen, cert, key, page string
	noBrowser               bool
}

// Command returns the command `holdfast console`.
func Command(cli *command.CLI) *cobra.Command {
	var opt consoleOptions
	cmd := &cobra.Command{
		Use:   "console [PAGE]",
		Short: "Open the web console",
		Long: "Serves the console on this machine and opens it in a browser, logged in with your role. It runs until ctrl-c.\n" +
			"Each login link works once. PAGE is the part of a console's address after the #.",
		Example: "  holdfast console\n" +
			"  holdfast --context prod console /services/shop/web/logs\n" +
			"  ssh -t -L 7780:127.0.0.1:7780 server holdfast console --listen 127.0.0.1:7780",
		Args:              command.Args(0, 1),
		ValidArgsFunction: cli.Complete(1, consolePages),
		RunE: func(cmd *cobra.Command, given []string) error {
			if len(given) > 0 {
				if opt.page = given[0]; !strings.HasPrefix(opt.page, "/") {
					return command.Usagef("page %q: want a path such as /state or /services/APP/SERVICE", opt.page)
				}
			}
			return serve(cmd.Context(), cli, opt)
		},
	}
	f := cmd.Flags()
	f.StringVar(&opt.listen, "listen", "127.0.0.1:0", "HOST:PORT to listen on; port 0 picks a free one, and any host but loopback needs --tls-cert")
	f.StringVar(&opt.cert, "tls-cert", "", "serve HTTPS with this PEM certificate, for the host names in it")
	f.StringVar(&opt.key, "tls-key", "", "PEM key of --tls-cert")
	f.BoolVar(&opt.noBrowser, "no-browser", false, "only print the login link")
	return cmd
}

func consolePages(ctx context.Context, cli *command.CLI) []string {
	pages := []string{"/services", "/state", "/events", "/audit"}
	apps, _ := cli.API().Apps(ctx) // completion shows no errors
	for _, app := range apps {
		for _, s := range app.Services {
			pages = append(pages, "/services/"+app.Name+"/"+s.Name)
		}
	}
	return pages
}

func serve(ctx context.Context, cli *command.CLI, opt consoleOptions) error {
	chosen, err := cli.Endpoint()
	if err != nil {
		return err
	}
	cfg := console.Config{Client: cli.API(), Name: chosen.Context, Command: "holdfast --context " + chosen.Context}
	if !cli.IsRemote() && cli.SocketPath() != command.DefaultSocket {
		cfg.Command = "holdfast --socket " + cli.SocketPath()
	}
	if cli.Remote != nil {
		cfg.SkipNode = cli.Remote.SkipNode
	}
	l, base, err := opt.open(&cfg)
	if err != nil {
		return err
	}
	defer l.Close()
	if err := checkOverview(ctx, cli); err != nil {
		return err
	}
	c := console.New(cfg)
	link := func() string {
		url := c.LoginLink(base, opt.page)
		if cli.JSON {
			_ = cli.PrintJSON(map[string]string{"url": url})
		} else {
			cli.Printf("%s\n", url)
		}
		return url
	}
	cli.Note("Open this link to log in. It works once, within %.0f minutes.", console.CodeLifetime.Minutes())
	if first := link(); !opt.noBrowser {
		defer openBrowser(cli, first)()
	}
	if output.IsTerminal(cli.Stdin) {
		cli.Note("Press Enter for another link, or ctrl-c to stop the console.")
	}
	output.AllowBackgroundReads()
	go func() {
		for lines := bufio.NewScanner(cli.Stdin); lines.Scan(); {
			link()
		}
	}()
	server := &http.Server{Handler: c, ReadHeaderTimeout: 10 * time.Second, IdleTimeout: time.Minute, BaseContext: func(net.Listener) context.Context { return ctx }}
	defer context.AfterFunc(ctx, func() { _ = server.Close() })()
	if err := server.Serve(l); ctx.Err() == nil {
		return fmt.Errorf("serve the console: %w", err)
	}
	return nil
}

// checkOverview returns the error that would leave the console empty.
func checkOverview(ctx context.Context, cli *command.CLI) (err error) {
	for _, err = range cli.API().WatchOverview(ctx) {
		break
	}
	if errors.Is(err, holdfast.ErrUnsupported) {
		return holdfast.Errorf(holdfast.ErrUnsupported, "the agent is too old for the console: run holdfast cluster upgrade")
	}
	return err
}

// open listens, and returns the console's scheme and host. With TLS, it allows the certificate's names in cfg.
func (opt consoleOptions) open(cfg *console.Config) (l net.Listener, base string, err error) {
	host, _, err := net.SplitHostPort(opt.listen)
	var pair tls.Certificate
	switch {
	case err != nil:
		return nil, "", command.Usagef("--listen %q: want HOST:PORT, such as 127.0.0.1:7780", opt.listen)
	case (opt.cert == "") != (opt.key == ""):
		return nil, "", command.Usagef("--tls-cert and --tls-key need each other")
	case opt.cert == "" && !console.IsLoopback(host):
		return nil, "", command.Usagef("--listen %s would send your session over the network unencrypted: add --tls-cert and --tls-key, or forward a loopback port with ssh -L", opt.listen)
	case opt.cert != "":
		if pair, err = tls.LoadX509KeyPair(opt.cert, opt.key); err != nil {
			return nil, "", command.Usagef("--tls-cert and --tls-key: %v", err)
		}
		cfg.Host = func(name string) bool { return pair.Leaf.VerifyHostname(name) == nil }
		if !cfg.Host(host) && len(pair.Leaf.DNSNames) > 0 {
			host = pair.Leaf.DNSNames[0]
		}
		if !cfg.Host(host) || strings.HasPrefix(host, "*") {
			return nil, "", command.Usagef("--listen %s: name a host that the certificate %s is valid for", opt.listen, opt.cert)
		}
	}
	if l, err = net.Listen("tcp", opt.listen); err != nil {
		return nil, "", fmt.Errorf("--listen: %w", err)
	}
	if opt.cert == "" {
		return l, "http://" + l.Addr().String(), nil
	}
	_, port, _ := net.SplitHostPort(l.Addr().String())
	return tls.NewListener(l, &tls.Config{Certificates: []tls.Certificate{pair}}), "https://" + net.JoinHostPort(host, port), nil
}

// openBrowser opens link if this machine has a desktop. Other users can read a command's arguments, so the browser gets a private
// file that redirects. It is in the home directory, because a browser from a snap can read neither /tmp nor hidden files.
func openBrowser(cli *command.CLI, link string) (cleanup func()) {
	opener := map[string]string{"darwin": "open", "windows": "explorer", "linux": "xdg-open"}[cli.GOOS()]
	home, err := os.UserHomeDir()
	if err != nil || cli.OnLinux() && cli.Getenv("DISPLAY")+cli.Getenv("WAYLAND_DISPLAY") == "" {
		return func() {}
	}
	file, err := os.CreateTemp(home, "holdfast-console-*.html")
	if err != nil {
		cli.Note("open a browser: %v", err)
		return func() {}
	}
	_, err = fmt.Fprintf(file, `<!doctype html><meta http-equiv="refresh" content="0;url=%s">`, html.EscapeString(link))
	cmd := exec.Command(opener, file.Name())
	if err = errors.Join(err, file.Close()); err == nil {
		err = cmd.Start()
	}
	if err != nil {
		cli.Note("open a browser: %v", err)
	}
	go cmd.Wait() //nolint:errcheck // the link is also printed
	cleanup = func() { _ = os.Remove(file.Name()) }
	time.AfterFunc(time.Minute, cleanup)
	return cleanup
}
