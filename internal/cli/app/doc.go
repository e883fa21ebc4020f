// Package app implements the commands that act on a whole app: up, down, plan, run, watch, config, ls, wait, events, inspect and
// safety.
package app
