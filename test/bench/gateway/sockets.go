package main

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"

	"github.com/holdfast/holdfast/test/bench/must"
)

// socketPort is where the backend for WebSockets listens; requests below /ws go there.
const socketPort = 18081

const upgradeRequest = "GET /ws HTTP/1.1\r\nHost: bench\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n" +
	"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"

// sockets measures how much resident memory an idle WebSocket costs each candidate.
func (b *bench) sockets(ctx context.Context, n int) {
	fmt.Printf("\n%d idle WebSockets\n%-16s %12s\n", n, "", "bytes each")
	for _, p := range b.proxies[1:] {
		if err := must.Try(func() { fmt.Printf("%-16s %12d\n", p.name, idleSockets(ctx, p, n)) }); err != nil {
			must.Failf("open sockets through %s: %w", p.name, err)
		}
	}
}

func idleSockets(ctx context.Context, p *proxy, n int) int64 {
	var before int64
	for i := range n + 100 {
		if i == 100 { // the first connections allocate shared state
			_, before = usage(p.cmd.Process.Pid)
		}
		c := must.Get(new(net.Dialer).DialContext(ctx, "tcp", fmt.Sprintf("127.0.0.1:%d", p.port)))
		defer c.Close()
		upgrade(c)
	}
	_, after := usage(p.cmd.Process.Pid)
	return (after - before) / int64(n)
}

// upgrade makes c a WebSocket, and checks that it echoes.
func upgrade(c net.Conn) {
	must.Get(io.WriteString(c, upgradeRequest))
	br := bufio.NewReader(c)
	resp, err := http.ReadResponse(br, nil) //nolint:bodyclose // the caller closes the connection
	must.Do(err)
	if resp.StatusCode != http.StatusSwitchingProtocols {
		must.Failf("status %s", resp.Status)
	}
	must.Get(io.WriteString(c, "hello"))
	must.Get(io.ReadFull(br, make([]byte, len("hello"))))
}

// serveSockets accepts upgrades on all backend addresses, and echoes, until ctx ends.
func serveSockets(ctx context.Context) {
	for _, ip := range backends() {
		l := must.Get(net.Listen("tcp", fmt.Sprintf("%s:%d", ip, socketPort)))
		context.AfterFunc(ctx, func() { l.Close() })
		go func() {
			for {
				c, err := l.Accept()
				if err != nil {
					return
				}
				go echo(c)
			}
		}()
	}
}

func echo(c net.Conn) {
	defer c.Close()
	buf := make([]byte, 2048)
	for head := ""; !strings.Contains(head, "\r\n\r\n"); {
		n, err := c.Read(buf)
		if err != nil {
			return
		}
		if head += string(buf[:n]); !strings.Contains(head, "\r\n\r\n") {
			continue
		}
		_, rest, _ := strings.Cut(head, "\r\n\r\n")
		_, err = io.WriteString(c, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"+
			"Sec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n\r\n"+rest)
		if err != nil {
			return
		}
	}
	buf = nil
	_, _ = io.Copy(c, c)
}
