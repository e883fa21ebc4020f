package eventloop

import (
	"crypto/tls"
	"errors"
	"net"
	"testing"
)

// helloOf returns a ClientHello from crypto/tls.
func helloOf(t testing.TB) []byte {
	t.Helper()
	ours, theirs := net.Pipe()
	defer ours.Close()
	go func() { _ = tls.Client(theirs, &tls.Config{ServerName: "shop.test"}).Handshake() }()
	buf := make([]byte, maxHello)
	n, err := ours.Read(buf)
	if err != nil {
		t.Fatal(err)
	}
	return buf[:n]
}

func TestWholeHello(t *testing.T) {
	hello := helloOf(t)
	for n := range hello {
		if whole, ok := wholeHello(hello[:n]); whole || !ok {
			t.Fatalf("the first %d of %d bytes: whole %v, ok %v", n, len(hello), whole, ok)
		}
	}
	if whole, ok := wholeHello(hello); !whole || !ok {
		t.Errorf("all: whole %v, ok %v", whole, ok)
	}
	message := hello[5:]
	split := append([]byte{22, 3, 1, 0, 9}, message[:9]...)
	split = append(split, 22, 3, 1, byte((len(message)-9)>>8), byte(len(message)-9))
	if whole, ok := wholeHello(append(split, message[9:]...)); !whole || !ok {
		t.Errorf("in two records: whole %v, ok %v", whole, ok)
	}
	if _, ok := wholeHello([]byte("GET / HTTP/1.1\r\n")); ok {
		t.Error("a request is a hello")
	}
}

// FuzzWholeHello checks that crypto/tls accepts or rejects any input that wholeHello reports
// complete without reading more.
func FuzzWholeHello(f *testing.F) {
	f.Add(helloOf(f))
	f.Fuzz(func(t *testing.T, data []byte) {
		whole, ok := wholeHello(data)
		if whole && !ok {
			t.Fatal("whole, and yet none")
		}
		if !whole {
			return
		}
		conn := &ended{data: data}
		err := tls.Server(conn, &tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
			return nil, errHeard
		}}).Handshake()
		if conn.more && !errors.Is(err, errHeard) {
			t.Errorf("crypto/tls wanted more of %x: %v", data, err)
		}
	})
}

var errHeard = errors.New("heard")

// ended is a connection whose client has sent data and then waits.
type ended struct {
	net.Conn
	data []byte
	more bool // more data was requested
}

func (e *ended) Read(p []byte) (int, error) {
	if len(e.data) == 0 {
		e.more = true
		return 0, errWouldBlock
	}
	n := copy(p, e.data)
	e.data = e.data[n:]
	return n, nil
}

func (e *ended) Write(p []byte) (int, error) { return len(p), nil }
