// Package nsenter runs code in another network namespace.
//
// May import only libraries.
package nsenter

import (
	"context"
	"fmt"
	"net"
	"runtime"

	"github.com/vishvananda/netns"
)

// Dial connects to a socket from the network namespace at path. address must not need resolving.
func Dial(ctx context.Context, path, network, address string) (conn net.Conn, _ error) {
	err := NetAt(path, func() (err error) {
		conn, err = new(net.Dialer).DialContext(ctx, network, address)
		return err
	})
	return conn, err
}

// NetAt runs f on a thread that has entered the network namespace at path.
func NetAt(path string, f func() error) error {
	ns, err := netns.GetFromPath(path)
	if err != nil {
		return fmt.Errorf("open network namespace: %w", err)
	}
	defer ns.Close()
	return Net(ns, f)
}

// Net runs f on a thread that has entered ns.
func Net(ns netns.NsHandle, f func() error) error {
	result := make(chan error, 1)
	go func() {
		runtime.LockOSThread()
		old, err := netns.Get()
		if err != nil {
			result <- fmt.Errorf("get own namespace: %w", err)
			return // the locked thread ends with the goroutine
		}
		defer func() { _ = old.Close() }()
		if err := netns.Set(ns); err != nil {
			result <- fmt.Errorf("enter the sandbox's namespace: %w", err)
			return
		}
		err = f()
		if netns.Set(old) == nil {
			runtime.UnlockOSThread()
		}
		result <- err
	}()
	return <-result
}
