// Command holdfast runs servers: a Compose file in, real servers out, nothing dropped.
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

// withSystem adds the folders of the system's programs that path lacks. What su leaves as it was has none, and with them no firewalls,
// AppArmor and groups.
func withSystem(path string) string {
	folders := filepath.SplitList(path) // none of "", where an empty one would be the current folder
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
