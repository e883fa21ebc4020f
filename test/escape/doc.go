// Package escape tests published container escapes against the native runtime, with and without a
// user namespace, and against Debian's runc and crun.
//
// Nothing imports it.
package escape
