//go:build !linux

package main

import (
	"context"

	"github.com/holdfast/holdfast/internal/cli/command"
)

// version is the version of a client build, which does not contain daemon.Version. The linker sets it.
var version = "dev"

// setUpPlatform adds no node processes to e. The CLI refuses the commands that need them.
func setUpPlatform(_ context.Context, e *command.Env) { e.Version = version }
