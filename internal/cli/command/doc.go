// Package command has what all commands share: the process environment, the global flags, contexts and the API client, the current
// app, errors with their exit codes, shell completion, and the subcommands that many nouns have.
//
// It may import package output, but no command group.
package command
