// Package output formats text for a terminal: tables, colours, sizes and durations, the words for a replica's state, and the
// progress display.
//
// It writes only to the writers that it is given. It imports neither cobra nor another package of the CLI.
package output
