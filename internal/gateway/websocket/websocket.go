// Package websocket scans WebSocket frames (RFC 6455, 5.2) as far as a relay needs to: it finds
// message boundaries and close codes.
//
// May import only the standard library.
package websocket

import (
	"encoding/binary"
	"errors"
)

// Close codes (RFC 6455, 7.4.1, and its IANA registry).
const (
	GoingAway      = 1001
	ServiceRestart = 1012
)

const (
	opClose     = 8
	maxHeader   = 14
	maxControl  = 125
	controlMask = 8
)

// ErrFrame is returned for an invalid frame.
var ErrFrame = errors.New("not a WebSocket frame")

// Scanner tracks the frames in one direction. The zero Scanner is at the start of the first frame.
type Scanner struct {
	header  [maxHeader]byte
	have    int    // bytes of the header
	left    uint64 // of the payload
	message bool   // within a message of several frames
	closing []byte // payload of the close frame being read
}

// Between reports whether the scanner is at a message boundary.
func (s *Scanner) Between() bool { return s.have == 0 && !s.message }

// Scan scans the next bytes. frames is the offset in p after the last complete frame, and messages
// the offset after the last message boundary; each is 0 if there is none. Scan stops after a close
// frame and returns its code, or 1005 if it has none.
func (s *Scanner) Scan(p []byte) (frames, messages, code int, err error) {
	for at := 0; at < len(p); {
		if s.left == 0 && !s.complete() {
			s.header[s.have] = p[at]
			s.have++
			at++
			if !s.complete() {
				continue
			}
			if err := s.begin(); err != nil {
				return frames, messages, 0, err
			}
		} else {
			n := int(min(s.left, uint64(len(p)-at)))
			if s.closing != nil {
				s.closing = append(s.closing, p[at:at+n]...)
			}
			s.left -= uint64(n)
			at += n
		}
		if s.left > 0 {
			continue
		}
		code = s.end()
		if frames = at; s.Between() {
			messages = at
		}
		if code != 0 {
			return frames, messages, code, nil
		}
	}
	return frames, messages, 0, nil
}

// size returns the header's length, as far as it is known.
func (s *Scanner) size() int {
	n := 2
	if s.have < 2 {
		return n
	}
	switch s.header[1] & 0x7f {
	case 126:
		n += 2
	case 127:
		n += 8
	}
	if s.header[1]&0x80 != 0 {
		n += 4
	}
	return n
}

func (s *Scanner) complete() bool { return s.have >= 2 && s.have == s.size() }

func (s *Scanner) opcode() byte { return s.header[0] & 0xf }

// begin processes a complete header.
func (s *Scanner) begin() error {
	switch n := s.header[1] & 0x7f; n {
	case 126:
		s.left = uint64(binary.BigEndian.Uint16(s.header[2:]))
	case 127:
		s.left = binary.BigEndian.Uint64(s.header[2:])
	default:
		s.left = uint64(n)
	}
	control, whole := s.opcode()&controlMask != 0, s.header[0]&0x80 != 0
	switch {
	case s.left>>63 != 0, control && (!whole || s.left > maxControl):
		return ErrFrame
	case !control && s.message != (s.opcode() == 0): // exactly the frames within a message are continuations
		return ErrFrame
	case s.opcode() == opClose:
		s.closing = []byte{}
	}
	return nil
}

// end finishes a frame and returns its code if it was a close frame.
func (s *Scanner) end() (code int) {
	if s.opcode()&controlMask == 0 {
		s.message = s.header[0]&0x80 == 0
	}
	if s.closing != nil {
		if code = 1005; len(s.closing) >= 2 {
			if s.header[1]&0x80 != 0 {
				for i := range s.closing {
					s.closing[i] ^= s.header[s.size()-4+i%4]
				}
			}
			code = int(binary.BigEndian.Uint16(s.closing))
		}
		s.closing = nil
	}
	s.have = 0
	return code
}

// Close returns a close frame. If masked is true, it is masked as a client's must be, but with a
// zero key.
func Close(code int, reason string, masked bool) []byte {
	reason = reason[:min(len(reason), maxControl-2)]
	frame := []byte{0x80 | opClose, byte(2 + len(reason))}
	if masked {
		frame[1] |= 0x80
		frame = append(frame, 0, 0, 0, 0)
	}
	frame = binary.BigEndian.AppendUint16(frame, uint16(code))
	return append(frame, reason...)
}
