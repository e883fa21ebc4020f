// Package cli implements the holdfast command. It is a client of the agent's API, and it starts the
// node's processes.
//
// Commands get their streams and dependencies from an Env, so tests can run them against a test
// agent. Output is human-readable text or, with --json, the API response.
//
// This is the top layer: it may import any package except other commands.
package cli
