package network

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/wgctrl"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"github.com/holdfast/holdfast/internal/sys/durable"
	"github.com/holdfast/holdfast/internal/sys/pause"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

const (
	defaultTunnel = "hf-wg"
	WireGuardPort = 7445
	// keepaliveInterval is how often a node sends keepalives, so that stateful firewalls admit
	// replies. The first is sent immediately and triggers the handshake.
	keepaliveInterval = 25 * time.Second
)

// PublicKey returns the public key for the WireGuard private key in file, which it creates if
// necessary. The private key never leaves this node.
func PublicKey(file string) (string, error) {
	key, err := privateKey(file)
	if err != nil {
		return "", err
	}
	return key.PublicKey().String(), nil
}

func privateKey(file string) (wgtypes.Key, error) {
	text, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return makeKey(file)
	}
	if err != nil {
		return wgtypes.Key{}, fmt.Errorf("read WireGuard key: %w", err)
	}
	key, err := wgtypes.ParseKey(strings.TrimSpace(string(text)))
	if err != nil {
		return key, holdfast.Errorf(holdfast.ErrInvalid, "%s does not contain a WireGuard key; remove it, and the next start generates one: %w", file, err)
	}
	return key, nil
}

func makeKey(file string) (wgtypes.Key, error) {
	key, err := wgtypes.GeneratePrivateKey()
	if err != nil {
		return key, fmt.Errorf("generate WireGuard key: %w", err)
	}
	if err := durable.Write(file, []byte(key.String()+"\n")); err != nil {
		return key, fmt.Errorf("save WireGuard key: %w", err)
	}
	return key, nil
}

// applyWireGuard configures the link and its peers, if t has any. Each peer may send only from its
// own and its replicas' addresses.
func (n *Network) applyWireGuard(ctx context.Context, t Table) error {
	peers := wireguardPeers(t)
	if len(peers) == 0 && n.tunnels.wireguard == 0 {
		return nil
	}
	link, err := n.ensureWireGuard(ctx, pathMTU(t.This.Link, t.This.Link, WireGuard))
	if err != nil {
		return fmt.Errorf("make %s: %w", n.cfg.Tunnel, err)
	}
	n.tunnels.wireguard = link
	if err := n.configureWireGuard(peers); err != nil {
		return fmt.Errorf("configure %s: %w", n.cfg.Tunnel, err)
	}
	return nil
}

// wireguardPeers returns the nodes that are reached by WireGuard and have published their key.
func wireguardPeers(t Table) map[wgtypes.Key]wgtypes.PeerConfig {
	addrs := map[string][]net.IPNet{} // by node
	for _, p := range t.Endpoints {
		if !p.Local {
			for _, a := range p.Addrs {
				addrs[p.Node] = append(addrs[p.Node], *hostNet(a))
			}
		}
	}
	peers := map[wgtypes.Key]wgtypes.PeerConfig{}
	for _, o := range t.Others {
		key, err := wgtypes.ParseKey(o.Link.Key)
		if err != nil || PathBetween(t.This.Link, o.Link) != WireGuard {
			continue
		}
		keepalive := keepaliveInterval
		peers[key] = wgtypes.PeerConfig{
			PublicKey: key, Endpoint: net.UDPAddrFromAddrPort(netip.AddrPortFrom(o.Address, WireGuardPort)), ReplaceAllowedIPs: true,
			AllowedIPs: append(addrs[o.ID], *hostNet(o.Link.Addr)), PersistentKeepaliveInterval: &keepalive,
		}
	}
	return peers
}

// ensureWireGuard returns the index of the link. It uses kernel WireGuard if available, and a
// userspace process otherwise.
func (n *Network) ensureWireGuard(ctx context.Context, mtu int) (int, error) {
	link, err := n.nl.LinkByName(n.cfg.Tunnel)
	if _, none := errors.AsType[netlink.LinkNotFoundError](err); none {
		link, err = n.makeWireGuard(ctx, mtu)
	}
	if err != nil {
		return 0, err
	}
	return link.Attrs().Index, n.restoreLink(link, mtu, linkSysctls(n.cfg.Tunnel))
}

func (n *Network) makeWireGuard(ctx context.Context, mtu int) (netlink.Link, error) {
	want := &netlink.Wireguard{LinkAttrs: netlink.LinkAttrs{Name: n.cfg.Tunnel, MTU: mtu, TxQLen: -1}}
	err := n.nl.LinkAdd(want)
	if err == nil {
		return n.nl.LinkByName(n.cfg.Tunnel)
	}
	if !errors.Is(err, unix.EOPNOTSUPP) {
		return nil, err
	}
	if n.cfg.StartTunnel == nil {
		return nil, holdfast.Errorf(holdfast.ErrUnsupported, "this kernel has no WireGuard")
	}
	if err := n.cfg.StartTunnel(n.cfg.Tunnel, mtu); err != nil {
		return nil, fmt.Errorf("start WireGuard process: %w", err)
	}
	return n.awaitTunnel(ctx)
}

// awaitTunnel returns the link of a process that has just been started, once it can be configured.
func (n *Network) awaitTunnel(ctx context.Context) (netlink.Link, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, 30*time.Second, errors.New("the WireGuard process did not create its link; see its log"))
	defer cancel()
	for {
		link, err := n.nl.LinkByName(n.cfg.Tunnel)
		if err == nil {
			if _, err = n.wireguard(); err == nil {
				return link, nil
			}
		}
		if ended := pause.For(ctx, 5*time.Millisecond); ended != nil {
			return nil, errors.Join(ended, err)
		}
	}
}

// wireguard reads the link's configuration.
func (n *Network) wireguard() (*wgtypes.Device, error) {
	client, err := wgctrl.New()
	if err != nil {
		return nil, err
	}
	defer client.Close()
	return client.Device(n.cfg.Tunnel)
}

// configureWireGuard writes only the differences, so that sessions with unchanged peers continue.
func (n *Network) configureWireGuard(peers map[wgtypes.Key]wgtypes.PeerConfig) error {
	key, err := privateKey(n.cfg.KeyFile)
	if err != nil {
		return err
	}
	have, err := n.wireguard()
	if err != nil {
		return err
	}
	change := wgtypes.Config{}
	port := WireGuardPort
	if have.PrivateKey != key || have.ListenPort != port {
		change.PrivateKey, change.ListenPort = &key, &port
	}
	for _, p := range have.Peers {
		want, ok := peers[p.PublicKey]
		switch {
		case !ok:
			change.Peers = append(change.Peers, wgtypes.PeerConfig{PublicKey: p.PublicKey, Remove: true})
		case sameAddresses(p.AllowedIPs, want.AllowedIPs) && p.Endpoint != nil && p.Endpoint.String() == want.Endpoint.String():
			delete(peers, p.PublicKey)
		}
	}
	change.Peers = slices.AppendSeq(change.Peers, maps.Values(peers)) // after the removals, which free addresses
	if change.PrivateKey == nil && len(change.Peers) == 0 {
		return nil
	}
	client, err := wgctrl.New()
	if err != nil {
		return err
	}
	defer client.Close()
	return client.ConfigureDevice(n.cfg.Tunnel, change)
}

func sameAddresses(a, b []net.IPNet) bool {
	text := func(all []net.IPNet) []string {
		var out []string
		for _, x := range all {
			out = append(out, x.String())
		}
		slices.Sort(out)
		return out
	}
	return slices.Equal(text(a), text(b))
}
