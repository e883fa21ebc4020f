package proxyproto

import (
	"bytes"
	"encoding/binary"
	"hash/crc32"
	"net/netip"
	"strconv"
	"strings"
)

// Parse parses the version 1 or 2 header at the start of data and returns its length. A length of 0
// with no error means that more data is needed. ErrNone and ErrMalformed are final.
func Parse(data []byte) (h Header, n int, err error) {
	switch {
	case startsLike(data, signature):
		return parseBinary(data)
	case startsLike(data, textStart):
		return parseText(data)
	}
	return Header{}, 0, ErrNone
}

// startsLike reports whether data and start agree over their common length.
func startsLike(data []byte, start string) bool {
	n := min(len(data), len(start))
	return string(data[:n]) == start[:n]
}

func parseText(data []byte) (h Header, n int, err error) {
	end := bytes.IndexByte(data, '\n')
	switch {
	case end < 0 && len(data) < maxLine:
		return h, 0, nil
	case end < 0 || end >= maxLine || data[end-1] != '\r':
		return h, 0, ErrMalformed
	}
	line := string(data[len(textStart) : end-1])
	if line == "UNKNOWN" || strings.HasPrefix(line, "UNKNOWN ") {
		return h, end + 1, nil
	}
	words := strings.Split(line, " ")
	if len(words) != 5 || words[0] != "TCP4" && words[0] != "TCP6" {
		return h, 0, ErrMalformed
	}
	from, ok := addrPort(words[0], words[1], words[3])
	to, ok2 := addrPort(words[0], words[2], words[4])
	if !ok || !ok2 {
		return h, 0, ErrMalformed
	}
	return Header{From: from, To: to}, end + 1, nil
}

func addrPort(family, addr, port string) (netip.AddrPort, bool) {
	a, err := netip.ParseAddr(addr)
	if err != nil || a.Zone() != "" || a.Is4() != (family == "TCP4") {
		return netip.AddrPort{}, false
	}
	n, err := strconv.ParseUint(port, 10, 16)
	if err != nil || strconv.FormatUint(n, 10) != port { // no sign, no leading zero
		return netip.AddrPort{}, false
	}
	return netip.AddrPortFrom(a.Unmap(), uint16(n)), true
}

func parseBinary(data []byte) (h Header, n int, err error) {
	if len(data) < fixed {
		return h, 0, nil
	}
	command, family := data[len(signature)], data[len(signature)+1]
	n = fixed + int(binary.BigEndian.Uint16(data[fixed-2:]))
	if command != commandLocal && command != commandProxy || n > MaxSize {
		return h, 0, ErrMalformed
	}
	if len(data) < n {
		return h, 0, nil
	}
	body, size := data[fixed:n], 0
	if command == commandProxy {
		switch family {
		case overTCP4:
			size = sizeTCP4
		case overTCP6:
			size = sizeTCP6
		default: // other or unspecified transport: skip the header
			return h, n, nil
		}
	}
	if len(body) < size {
		return h, 0, ErrMalformed
	}
	if size > 0 {
		h = addresses(body, (size-4)/2)
		if !validTLVs(data[:n], fixed+size) {
			return Header{}, 0, ErrMalformed
		}
	}
	return h, n, nil
}

// addresses reads two addresses of length bytes and two ports.
func addresses(body []byte, length int) Header {
	from, _ := netip.AddrFromSlice(body[:length]) // length is 4 or 16
	to, _ := netip.AddrFromSlice(body[length : 2*length])
	ports := body[2*length:]
	return Header{
		From: netip.AddrPortFrom(from.Unmap(), binary.BigEndian.Uint16(ports)),
		To:   netip.AddrPortFrom(to.Unmap(), binary.BigEndian.Uint16(ports[2:])),
	}
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// validTLVs reports whether the addresses are followed by well-formed TLVs and the checksum, if
// present (§2.2.3), is correct.
func validTLVs(header []byte, at int) bool {
	const typeCRC32C = 3
	for at < len(header) {
		if len(header)-at < 3 {
			return false
		}
		value := at + 3
		end := value + int(binary.BigEndian.Uint16(header[at+1:]))
		if end > len(header) {
			return false
		}
		if header[at] == typeCRC32C {
			if end-value != 4 || checksum(header, value) != binary.BigEndian.Uint32(header[value:]) {
				return false
			}
		}
		at = end
	}
	return true
}

// checksum computes header's checksum with the four bytes at offset at taken as zero.
func checksum(header []byte, at int) uint32 {
	sum := crc32.Update(0, castagnoli, header[:at])
	sum = crc32.Update(sum, castagnoli, make([]byte, 4))
	return crc32.Update(sum, castagnoli, header[at+4:])
}
