package ingress

import (
	"fmt"
	"net"
	"net/http"
	"sync/atomic"
	"time"

	"golang.org/x/net/netutil"
)

// Anyone may connect to the health port, so its clients get little of the agent.
const (
	maxHealthConns = 1024
	healthTimeout  = 2 * time.Second
)

// healthServer answers the health checks of load balancers. The zero value is closed.
type healthServer struct {
	port      uint16
	server    *http.Server // nil if port is 0
	condition atomic.Pointer[condition]
}

// update sets the response, and moves the server to port. Port 0 closes it.
func (h *healthServer) update(port uint16, c condition) error {
	if h.condition.Store(&c); port == h.port {
		return nil
	}
	if h.close(); port == 0 {
		return nil
	}
	l, err := net.Listen("tcp", fmt.Sprint(":", port))
	if err != nil {
		return err
	}
	h.port, h.server = port, &http.Server{Handler: h, ReadTimeout: healthTimeout, WriteTimeout: healthTimeout, MaxHeaderBytes: 4 << 10}
	h.server.SetKeepAlivesEnabled(false)
	go h.server.Serve(netutil.LimitListener(l, maxHealthConns)) //nolint:errcheck // it retries until it is closed
	return nil
}

func (h *healthServer) close() {
	if h.server != nil {
		h.server.Close()
	}
	h.port, h.server = 0, nil
}

// ServeHTTP accepts any method, because load balancers use GET, HEAD and OPTIONS.
func (h *healthServer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	c := h.condition.Load()
	w.Header().Set("Cache-Control", "no-store")
	switch strict := r.URL.Path == "/health/strict"; {
	case !strict && r.URL.Path != "/health":
		http.Error(w, "use /health or /health/strict", http.StatusNotFound)
	case !c.serving, strict && c.tier != tierHealthy:
		http.Error(w, c.text, http.StatusServiceUnavailable)
	default:
		fmt.Fprintln(w, c.text)
	}
}
