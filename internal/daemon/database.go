package daemon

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

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/database"
	"github.com/holdfast/holdfast/internal/database/postgres"
)

// RunDatabaseManager runs the main process of a database's container until ctx is done.
func RunDatabaseManager(ctx context.Context) error {
	var cfg database.Config
	if err := database.LoadState(database.ConfigPath, &cfg); err != nil {
		return err
	}
	if cfg.Engine != holdfast.Postgres {
		return fmt.Errorf("%s names no known engine: only the agent starts this command, inside a container", database.ConfigPath)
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
	engine := postgres.New(postgres.Config{Config: cfg, StateDir: database.StatePath, RunDir: database.RunPath, Env: env, Output: os.Stderr, Log: log})
	return database.NewManager(cfg, engine, database.StatePath, log).Run(ctx, l)
}
