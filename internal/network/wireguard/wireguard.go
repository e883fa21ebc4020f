// Package wireguard runs userspace WireGuard on a TUN device, in its own process, for kernels
// without WireGuard. It is configured through the standard userspace socket. Its only dependencies
// are WireGuard's library, the standard library and the helpers in internal/sys.
package wireguard

import (
	"context"
	"fmt"
	"log/slog"
	"net"

	"golang.zx2c4.com/wireguard/conn"
	"golang.zx2c4.com/wireguard/device"
	"golang.zx2c4.com/wireguard/ipc"
	"golang.zx2c4.com/wireguard/tun"

	"github.com/holdfast/holdfast/internal/sys/pause"
)

// Serve creates the link and serves it until ctx is done, the link is deleted, or an error occurs.
// The link is removed when it returns.
func Serve(ctx context.Context, link string, mtu int, log *slog.Logger) error {
	t, err := tun.CreateTUN(link, mtu)
	if err != nil {
		return fmt.Errorf("create link %s (is there a /dev/net/tun?): %w", link, err)
	}
	dev := device.NewDevice(t, conn.NewDefaultBind(), &device.Logger{
		Verbosef: device.DiscardLogf,
		Errorf: func(format string, args ...any) {
			log.Warn("wireguard", "link", link, "err", fmt.Sprintf(format, args...))
		},
	})
	defer dev.Close()
	file, err := ipc.UAPIOpen(link)
	if err != nil {
		return fmt.Errorf("open the socket of %s: %w", link, err)
	}
	socket, err := ipc.UAPIListen(link, file)
	if err != nil {
		return fmt.Errorf("listen for the configuration of %s: %w", link, err)
	}
	defer socket.Close()
	go accept(ctx, socket, dev)
	if err := dev.Up(); err != nil {
		return fmt.Errorf("set %s up: %w", link, err)
	}
	select {
	case <-ctx.Done():
		return nil
	case <-dev.Wait():
		return fmt.Errorf("link %s is gone", link)
	}
}

// accept serves configuration requests for dev until the socket is closed.
func accept(ctx context.Context, socket net.Listener, dev *device.Device) {
	for {
		c, err := pause.Accept(ctx, socket.Accept)
		if err != nil {
			return
		}
		go dev.IpcHandle(c)
	}
}
