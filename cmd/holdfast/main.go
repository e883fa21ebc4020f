// Command holdfast runs stateless and stateful servers as containers from a Compose file.
package main

import (
	"context"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/holdfast/holdfast/internal/cli"
	"github.com/holdfast/holdfast/internal/cli/command"
	"github.com/holdfast/holdfast/internal/compose"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // a second signal ends the program at once
	e := env()
	setUpPlatform(ctx, &e)
	os.Exit(cli.Main(ctx, e, os.Args[1:]))
}

func env() command.Env {
	return command.Env{
		Stdin:       os.Stdin,
		Stdout:      os.Stdout,
		Stderr:      os.Stderr,
		Getenv:      os.Getenv,
		Now:         time.Now,
		Load:        compose.Load,
		Build:       buildImage,
		Credentials: credentials,
	}
}
