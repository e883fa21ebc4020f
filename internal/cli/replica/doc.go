// Package replica implements the commands that list or access replicas: ps, logs, top, exec, attach, cp, kill, port and port-
// forward.
package replica
