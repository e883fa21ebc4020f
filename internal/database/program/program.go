// Package program is what the holdfast binary does inside a database's container.
package program

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"strconv"
	"strings"
	"syscall"

	"github.com/holdfast/holdfast/internal/database"
	"github.com/holdfast/holdfast/internal/database/driver"
	"github.com/holdfast/holdfast/internal/database/mysql"
	"github.com/holdfast/holdfast/internal/database/postgres"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Run runs the manager until ctx is done, or the tool that args name.
func Run(ctx context.Context, args []string) error {
	var cfg database.Config
	if err := database.LoadState(database.ConfigPath, &cfg); err != nil {
		return err
	}
	if cfg.Engine == "" {
		return fmt.Errorf("%s names no engine: only the agent starts this command, inside a container", database.ConfigPath)
	}
	if len(args) > 0 {
		return runTool(ctx, cfg, args[0])
	}
	if os.Geteuid() == 0 { // they are writable for all, because the agent does not know the container's user
		if err := errors.Join(os.Chmod(database.StatePath, 0o755), os.Chmod(database.RunPath, 0o755)); err != nil {
			return err
		}
	}
	lock, err := os.Open(database.StatePath)
	if err != nil {
		return err
	}
	defer lock.Close()
	if err := syscall.Flock(int(lock.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil { // the server's own lock does not work across containers
		return fmt.Errorf("another replica uses this volume: %w", err)
	}
	env := os.Environ()
	for _, entry := range env { // the manager's own connections must not follow the user's client settings
		if name, _, _ := strings.Cut(entry, "="); strings.HasPrefix(name, "PG") {
			os.Unsetenv(name) //nolint:errcheck // it is a valid name
		}
	}
	l, err := net.Listen("tcp4", ":"+strconv.Itoa(database.ManagerPort))
	if err != nil {
		return err
	}
	log := slog.New(slog.NewTextHandler(os.Stderr, nil)).With("process", "holdfast")
	full := driver.Config{Config: cfg, StateDir: database.StatePath, RunDir: database.RunPath, Env: env, Output: os.Stderr, Log: log}
	var engine database.Engine = mysql.New(full)
	if cfg.Engine == holdfast.Postgres {
		engine = postgres.New(full)
	}
	return database.NewManager(cfg, engine, database.StatePath, log).Run(ctx, l)
}
