//go:build linux && !amd64

package shim

func readTSC() uint64 { panic("virtual machines need amd64, which their setup checks") }
