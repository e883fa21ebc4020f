package network

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"
)

// watcher collects the kernel's notifications of changes to links, addresses, routes, neighbors and sysctls.
type watcher struct {
	socket  *os.File
	changed chan struct{} // signaled when take has something new

	mu     sync.Mutex
	damage damage
}

// watch subscribes to the notifications. The caller runs run, and closes the socket to end it.
func watch() (*watcher, error) {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, unix.NETLINK_ROUTE)
	if err != nil {
		return nil, fmt.Errorf("watch the kernel's network: %w", err)
	}
	_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, socketBuffer) // an overflow only costs a full repair
	const groups = unix.RTMGRP_LINK | unix.RTMGRP_NEIGH | unix.RTMGRP_IPV4_ROUTE | unix.RTMGRP_IPV4_IFADDR | 1<<(unix.RTNLGRP_IPV4_NETCONF-1) |
		unix.RTMGRP_IPV6_IFADDR // a link gets an address when IPv6 is enabled on it
	if err := unix.Bind(fd, &unix.SockaddrNetlink{Family: unix.AF_NETLINK, Groups: groups}); err != nil {
		unix.Close(fd)
		return nil, fmt.Errorf("watch the kernel's network: %w", err)
	}
	w := &watcher{socket: os.NewFile(uintptr(fd), "netlink"), changed: make(chan struct{}, 1)}
	w.take()
	return w, nil
}

func (w *watcher) run() {
	buf := make([]byte, 64<<10)
	for {
		size, err := w.socket.Read(buf)
		if errors.Is(err, os.ErrClosed) {
			return
		}
		messages, malformed := syscall.ParseNetlinkMessage(buf[:size])
		w.mu.Lock()
		w.damage.all = w.damage.all || err != nil || malformed != nil // notifications were lost
		for _, m := range messages {
			w.damage.add(m)
		}
		w.mu.Unlock()
		select {
		case w.changed <- struct{}{}:
		default:
		}
	}
}

// take returns the damage since its last call.
func (w *watcher) take() damage {
	w.mu.Lock()
	defer w.mu.Unlock()
	d := w.damage
	w.damage = damage{links: map[int]bool{}, neighbors: map[int]bool{}}
	return d
}

// add records one notification.
func (d *damage) add(m syscall.NetlinkMessage) {
	number := func(b []byte) int { return int(int32(binary.NativeEndian.Uint32(b))) }
	switch m.Header.Type {
	case unix.RTM_NEWLINK, unix.RTM_DELLINK, unix.RTM_NEWADDR, unix.RTM_DELADDR:
		d.links[number(m.Data[4:])] = true
	case unix.RTM_NEWNEIGH, unix.RTM_DELNEIGH:
		d.neighbors[number(m.Data[4:])] = true
	case unix.RTM_NEWNETCONF: // its first attribute is the link's index, which is negative for "all" and "default"
		index := number(m.Data[8:])
		d.links[index], d.all = true, d.all || index < 0
	case unix.RTM_NEWROUTE, unix.RTM_DELROUTE:
		if m.Header.Type == unix.RTM_NEWROUTE && m.Data[5] == routeProtocol {
			return
		}
		index := 0
		attrs, _ := syscall.ParseNetlinkRouteAttr(&m) // without them, the route counts as one without a link
		for _, a := range attrs {
			if a.Attr.Type == unix.RTA_OIF {
				index = number(a.Value)
			}
		}
		d.links[index] = true
	}
}
