package netlab

import (
	"path"
	"runtime"
	"sync"
)

// More than one cluster for each core starves the nodes, which then lose their leases.
var (
	cores   = make(chan struct{}, runtime.NumCPU())
	holders sync.Map // the names of the tests that have a core
)

// reserveCore waits for a free core, and holds it until the test ends. A test shares its core with its subtests.
func reserveCore(t TB) {
	test, ok := t.(interface{ Name() string })
	if !ok {
		return
	}
	for name := test.Name(); name != "."; name = path.Dir(name) {
		if _, held := holders.Load(name); held {
			return
		}
	}
	cores <- struct{}{}
	holders.Store(test.Name(), nil)
	t.Cleanup(func() { holders.Delete(test.Name()); <-cores })
}
