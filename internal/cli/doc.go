// Package cli assembles the holdfast command. It is a client of the agent's API, and it starts the node's processes.
//
// This package has the root command and the tests that run the whole CLI. Each command group is a subpackage that is named after its
// noun, such as service or volume. Package command has what all commands share, and package output formats text. A group may call
// another group's exported helpers. Commands parse flags and print; package deploy builds, uploads and waits for rollouts.
//
// Commands get their streams and dependencies from a command.Env, so tests can run them against a test agent. Output is
// human-readable text or, with --json, the API response.
//
// This is the top layer: it may import any package except other programs.
package cli
