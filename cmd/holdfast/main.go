// Command holdfast runs stateless and stateful servers as containers from a Compose file.
package main

import (
	"context"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/holdfast/holdfast/internal/cli"
	"github.com/holdfast/holdfast/internal/daemon"
	"github.com/holdfast/holdfast/internal/sys/logfile"
)

func main() {
	os.Setenv("PATH", withSystem(os.Getenv("PATH"))) //nolint:errcheck // it is a valid name
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // a second signal ends the program at once
	go logfile.Own().Bound(ctx)
	os.Exit(cli.Main(ctx, env(), os.Args[1:]))
}

// withSystem adds the missing sbin directories to path. A PATH inherited through su may lack them,
// and they hold the firewall, AppArmor and group tools.
func withSystem(path string) string {
	folders := filepath.SplitList(path) // no element for "": an empty one would mean the current directory
	for _, dir := range []string{"/usr/sbin", "/sbin"} {
		if !slices.Contains(folders, dir) {
			folders = append(folders, dir)
		}
	}
	return strings.Join(folders, ":")
}

func env() cli.Env {
	return cli.Env{
		Stdin:        os.Stdin,
		Stdout:       os.Stdout,
		Stderr:       os.Stderr,
		Getenv:       os.Getenv,
		Now:          time.Now,
		Version:      daemon.Version,
		Load:         load,
		Build:        buildImage,
		Credentials:  credentials,
		Spawn:        cli.SpawnSelf,
		Examine:      examine,
		Agent:        runAgent,
		Gateway:      runGateway,
		SessionStore: runSessionStore,
		Supervisor:   runSupervisor,
		Tunnel:       daemon.RunTunnel,
	}
}
