//go:build linux

// Package supervisor implements the small per-node process that is the parent of all containers. It
// hosts the native runtime, so that containers, logs and exit codes survive agent crashes and
// restarts. It serves the runtime on a Unix socket; Client implements container.Runtime on top of
// that.
//
// The supervisor upgrades itself with execve, which preserves its PID and its children. If it is
// killed, containers keep running and the next supervisor adopts them.
//
//	agent ── Client ──▶ supervisor.sock ── Run ──▶ native.Runtime (or runc, crun) ──▶ containers
//
// A protocol frame is a four-byte little-endian length followed by that much JSON. File descriptors
// are passed with a frame's first byte. A connection carries sequential requests and replies, until
// a request turns it into a status stream (watch) or a process connection (exec, attach).
//
// May import only package holdfast, sys/{fdpass,logfile,pause,pidfd}, container,
// container/{children,native,oci,stdio,vm,watch} and libraries.
package supervisor
