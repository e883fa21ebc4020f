package shim

func readTSC() uint64
