// Package filelock takes exclusive locks on files, between processes. Closing the file releases its
// lock.
//
// May import only the standard library and golang.org/x/sys.
package filelock

import "os"

// Lock waits until it has locked f.
func Lock(f *os.File) error { return lock(f, true) }

// TryLock locks f, or returns an error at once if the file is locked already.
func TryLock(f *os.File) error { return lock(f, false) }
