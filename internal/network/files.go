package network

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"unicode"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// This file generates a container's /etc files. The functions are pure, and return ErrInvalid for
// names that the file format cannot hold.

// HostnameFile returns /etc/hostname.
func HostnameFile(hostname string) ([]byte, error) {
	if err := checkWord("host name", hostname); err != nil {
		return nil, err
	}
	return []byte(hostname + "\n"), nil
}

// DefaultHosts is the start of /etc/hosts for a container that does not use host networking.
const DefaultHosts = "127.0.0.1\tlocalhost\n" +
	"::1\tlocalhost ip6-localhost ip6-loopback\n" +
	"fe00::\tip6-localnet\n" +
	"ff00::\tip6-mcastprefix\n" +
	"ff02::1\tip6-allnodes\n" +
	"ff02::2\tip6-allrouters\n"

// loopName is the address for the host name of a container without addresses, as in Debian.
var loopName = netip.AddrFrom4([4]byte{127, 0, 1, 1})

// HostsFile returns /etc/hosts. It consists of first, then extra ("name=address", where the address
// may be host-gateway), then the container's name for each of addrs. If addrs is empty and first
// lacks the name, it uses a loopback address. domainname may be "".
func HostsFile(first, hostname, domainname string, addrs []netip.Addr, extra []string) ([]byte, error) {
	var b strings.Builder
	b.WriteString(first)
	if first != "" && !strings.HasSuffix(first, "\n") {
		b.WriteByte('\n')
	}
	for _, e := range extra {
		name, addr, err := extraHost(e)
		if err != nil {
			return nil, err
		}
		fmt.Fprintf(&b, "%s\t%s\n", addr, name)
	}
	names := hostname
	if domainname != "" {
		names = hostname + "." + domainname + " " + hostname
	}
	for _, n := range []string{hostname, hostname + domainname} {
		if err := checkWord("host name", n); err != nil {
			return nil, err
		}
	}
	if len(addrs) == 0 && !hasHost(first, hostname) {
		addrs = []netip.Addr{loopName}
	}
	for _, a := range addrs {
		fmt.Fprintf(&b, "%s\t%s\n", a, names)
	}
	return []byte(b.String()), nil
}

// hasHost reports whether a hosts file has an address for name.
func hasHost(file, name string) bool {
	for line := range strings.Lines(file) {
		line, _, _ = strings.Cut(line, "#")
		if names := strings.Fields(line); len(names) > 1 && slices.ContainsFunc(names[1:], func(n string) bool { return strings.EqualFold(n, name) }) {
			return true
		}
	}
	return false
}

func extraHost(e string) (name string, addr netip.Addr, err error) {
	name, value, ok := strings.Cut(e, "=")
	if !ok {
		return "", addr, holdfast.Errorf(holdfast.ErrInvalid, "extra host %q: want name=address", e)
	}
	if err := checkWord("extra host", name); err != nil {
		return "", addr, err
	}
	if value == "host-gateway" {
		return name, Gateway, nil
	}
	addr, err = netip.ParseAddr(strings.TrimSuffix(strings.TrimPrefix(value, "["), "]"))
	if err != nil {
		return "", addr, holdfast.Errorf(holdfast.ErrInvalid, "extra host %q: %q is not an IP address", e, value)
	}
	return name, addr, nil
}

// ResolvConfFile returns an /etc/resolv.conf that points at the node's DNS server, which forwards
// external names to d.Servers (see Peer.Resolvers). The search list is d.Search, or else
// hostSearch; a lone "." means none. Unless d.Options overrides them, it adds ndots:0, so that
// service names are tried unqualified first, and attempts:5, to outlast an agent restart.
func ResolvConfFile(d holdfast.DNS, hostSearch []string) ([]byte, error) {
	search := d.Search
	if len(search) == 0 {
		search = hostSearch
	}
	if slices.Equal(search, []string{"."}) {
		search = nil
	}
	options := slices.Clone(d.Options)
	for _, def := range []string{"ndots:0", "attempts:5"} {
		name, _, _ := strings.Cut(def, ":")
		if !slices.ContainsFunc(options, func(o string) bool { return strings.HasPrefix(o, name+":") }) {
			options = append(options, def)
		}
	}
	for _, word := range slices.Concat(search, options) {
		if err := checkWord("resolv.conf", word); err != nil {
			return nil, err
		}
	}
	out := "nameserver " + Gateway.String() + "\n"
	if len(search) > 0 {
		out += "search " + strings.Join(search, " ") + "\n"
	}
	return []byte(out + "options " + strings.Join(options, " ") + "\n"), nil
}

// SearchOf returns the search list of a resolv.conf file: its last search or domain line.
func SearchOf(resolvConf []byte) []string {
	var search []string
	for line := range strings.Lines(string(resolvConf)) {
		if f := strings.Fields(line); len(f) > 1 && (f[0] == "search" || f[0] == "domain") {
			search = f[1:]
		}
	}
	return search
}

// checkWord rejects empty words and those with whitespace, control characters or '#'.
func checkWord(what, word string) error {
	bad := func(r rune) bool { return unicode.IsSpace(r) || unicode.IsControl(r) || r == '#' }
	if word == "" || strings.ContainsFunc(word, bad) {
		return holdfast.Errorf(holdfast.ErrInvalid, "%s: %q is not a valid name", what, word)
	}
	return nil
}
