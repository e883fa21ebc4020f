//go:build !linux

package durable

import "os"

func flush(f *os.File) error { return f.Sync() }
