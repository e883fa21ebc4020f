package main

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"sync"
	"time"
)

// holder keeps TCP connections open without keepalive, and reports what became of them.
//
//	/hold?name=N&to=HOST:PORT  connects to another server's holder; with &busy=1 it keeps sending
//	/hold?name=N&accept=1      is the other end of that
//	/hold?name=N               answers "open" or "closed"
type holder struct{ states sync.Map }

func (h *holder) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	name := r.FormValue("name")
	switch {
	case r.FormValue("accept") != "":
		if c, _, err := http.NewResponseController(w).Hijack(); err == nil {
			h.watch(name, c)
		}
	case r.FormValue("to") != "":
		c, err := net.DialTimeout("tcp", r.FormValue("to"), 3*time.Second)
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadGateway)
			return
		}
		fmt.Fprintf(c, "GET /hold?name=%s&accept=1 HTTP/1.1\r\nHost: x\r\n\r\n", name)
		h.watch(name, c)
		if r.FormValue("busy") != "" {
			go keepSending(c)
		}
		fmt.Fprintln(w, "open")
	default:
		state, _ := h.states.Load(name)
		fmt.Fprintln(w, state)
	}
}

func (h *holder) watch(name string, c net.Conn) {
	_ = c.(*net.TCPConn).SetKeepAlive(false)
	h.states.Store(name, "open")
	go func() {
		_, _ = io.Copy(io.Discard, c)
		h.states.Store(name, "closed")
	}()
}

func keepSending(c net.Conn) {
	for range time.Tick(100 * time.Millisecond) {
		if _, err := c.Write([]byte{0}); err != nil {
			return
		}
	}
}
