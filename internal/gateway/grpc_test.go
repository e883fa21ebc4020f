package gateway

import (
	"context"
	"io"
	"net"
	"net/http"
	"net/netip"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health"
	"google.golang.org/grpc/health/grpc_health_v1"

	"github.com/holdfast/holdfast/pkg/holdfast"
	"github.com/holdfast/holdfast/test/testenv"
)

// Unary and streaming gRPC calls work through a route and through a published port that has one.
func TestGRPC(t *testing.T) {
	r, port, published := newRig(t, nil), testenv.Port(t), testenv.Port(t)
	spec := portSpec("tcp", published, port)
	spec.Routes = []holdfast.Route{{Host: "grpc.test", Port: port}}
	r.deploy(1, spec)
	ip := nextIP()
	l, err := net.Listen("tcp", netip.AddrPortFrom(ip, port).String())
	if err != nil {
		t.Fatal(err)
	}
	server, state := grpc.NewServer(), health.NewServer()
	grpc_health_v1.RegisterHealthServer(server, state)
	go server.Serve(l)
	t.Cleanup(server.Stop)
	r.add(1, ip, server.Stop)
	r.waitPort()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for _, addr := range []string{r.addr, netip.AddrPortFrom(netip.MustParseAddr("127.0.0.1"), published).String()} {
		conn, err := grpc.NewClient("passthrough:///"+addr, grpc.WithAuthority("grpc.test"), grpc.WithTransportCredentials(insecure.NewCredentials()))
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		client := grpc_health_v1.NewHealthClient(conn)
		if got, err := client.Check(ctx, &grpc_health_v1.HealthCheckRequest{}); err != nil || got.Status != grpc_health_v1.HealthCheckResponse_SERVING {
			t.Fatalf("call at %s: %v, %v", addr, got, err)
		}
		if _, err := client.Check(ctx, &grpc_health_v1.HealthCheckRequest{Service: "none"}); err == nil {
			t.Errorf("at %s an error is lost", addr)
		}
		watch, err := client.Watch(ctx, &grpc_health_v1.HealthCheckRequest{Service: addr})
		if err != nil {
			t.Fatal(err)
		}
		for _, want := range []grpc_health_v1.HealthCheckResponse_ServingStatus{
			grpc_health_v1.HealthCheckResponse_SERVICE_UNKNOWN, grpc_health_v1.HealthCheckResponse_SERVING, grpc_health_v1.HealthCheckResponse_NOT_SERVING,
		} {
			if want != grpc_health_v1.HealthCheckResponse_SERVICE_UNKNOWN {
				state.SetServingStatus(addr, want)
			}
			if got, err := watch.Recv(); err != nil || got.Status != want {
				t.Fatalf("stream at %s: %v, %v; want %s", addr, got, err, want)
			}
		}
	}
}

// Routes to a port whose app_protocol is h2c use HTTP/2, whatever the client's protocol.
func TestRouteToHTTP2(t *testing.T) {
	onEach(t, func(t *testing.T, engine func(*Config)) {
		r, port := newRig(t, engine), testenv.Port(t)
		spec := portSpec("tcp", testenv.Port(t), port)
		spec.Ports[0].AppProtocol = "h2c"
		spec.Routes = []holdfast.Route{{Port: port}}
		r.deploy(1, spec)
		ip := nextIP()
		l, err := net.Listen("tcp", netip.AddrPortFrom(ip, port).String())
		if err != nil {
			t.Fatal(err)
		}
		server := &http.Server{Protocols: new(http.Protocols), Handler: http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
			io.WriteString(w, req.Proto)
		})}
		server.Protocols.SetUnencryptedHTTP2(true)
		go server.Serve(l)
		t.Cleanup(func() { server.Close() })
		r.add(1, ip, func() { server.Close() })
		if status, body := r.get(r.client(), "/"); status != 200 || body != "HTTP/2.0" {
			t.Errorf("%d %q", status, body)
		}
	})
}
