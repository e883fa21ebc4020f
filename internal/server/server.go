package server

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"time"

	"github.com/danielgtaylor/huma/v2"
	"github.com/danielgtaylor/huma/v2/adapters/humago"
	"github.com/klauspost/compress/gzhttp"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Config holds the server's dependencies. Fields without a documented default are required.
type Config struct {
	State   State
	Engine  Engine
	Images  Images
	Volumes Volumes
	Router  Router
	Metrics http.Handler // serves the Prometheus text format
	Info    func() api.Info
	// Cluster describes this node's cluster. Default: no cluster.
	Cluster func() api.ClusterInfo
	// Problems returns the problems that make this node's services unreachable. It must be fast. Default: none.
	Problems func(context.Context) []api.Problem
	// Sessions returns the status of this node's session keyspaces. Default: none.
	Sessions func(context.Context) ([]holdfast.SessionStatus, error)
	// Builds inspects and upgrades nodes. Default: those requests are refused.
	Builds Builds
	// NewCA creates the next cluster CA, saves its key on this node, and returns the rotation to it. Default: rotation
	// is refused.
	NewCA func() (holdfast.Rotation, error)
	// KillNode kills a node after api.KillDelay, and restarts it after dead. Default: the request is refused.
	KillNode func(ctx context.Context, node string, dead time.Duration) error
	// SessionStore is the address of the session store on this node, as HOST:PORT.
	SessionStore string
	// RouteLoads returns the gateways' route counters. Default: none.
	RouteLoads func(context.Context) ([]api.RouteUsage, error)
	// Advice returns resource use by service. Default: none.
	Advice func(context.Context) ([]api.ServiceAdvice, error)
	// Samples returns a service's load in the last hour. Default: none.
	Samples func(ctx context.Context, app, service string) ([]api.Sample, error)
	// DiskUsage measures a replica's disk use. Default: the request is refused.
	DiskUsage func(context.Context, holdfast.Replica) (api.DiskUsage, error)
	// Scaling explains the replica counts of autoscaled services. Default: none.
	Scaling func(context.Context) ([]api.ServiceScaling, error)
	// Stale reports whether the node lacks quorum, and when a quorum last confirmed State (zero if never). Default: the
	// node has quorum.
	Stale func() (confirmed time.Time, stale bool)
	// DisksFull reports whether the members' disks are too full to write State, and since when. Default: they are not.
	DisksFull func() (since time.Time, full bool)
	// LocalOnly refuses all but status, logs, volume export and recovery. Images, Router and Metrics may be nil then.
	LocalOnly bool
	// CheckUnused returns ErrConflict if a machine has the address of a new floating IP. Default: no check.
	CheckUnused func(context.Context, netip.Addr) error
	// TestWebhook sends a test message. Its error must not contain the URL. Default: the request is refused.
	TestWebhook func(ctx context.Context, url string) error
	// Recovery backs up and restores the cluster. Default: those requests are refused.
	Recovery Recovery
	// Authority issues user certificates. Default: none are issued.
	Authority Authority
	Log       *slog.Logger
	Now       func() time.Time // default time.Now
}

// Validate reports the first field that is missing.
func (c Config) Validate() error {
	for _, f := range []struct {
		name    string
		missing bool
	}{
		{"State", c.State == nil},
		{"Engine", c.Engine == nil},
		{"Images", c.Images == nil && !c.LocalOnly},
		{"Volumes", c.Volumes == nil},
		{"Router", c.Router == nil && !c.LocalOnly},
		{"Metrics", c.Metrics == nil && !c.LocalOnly},
		{"Info", c.Info == nil},
		{"Log", c.Log == nil},
	} {
		if f.missing {
			return holdfast.Errorf(holdfast.ErrInvalid, "api config: %s is not set", f.name)
		}
	}
	return nil
}

// Server serves the API.
type Server struct {
	cfg     Config
	handler http.Handler
	api     huma.API

	auditLimiter auditLimiter
}

// New returns a server. It returns ErrInvalid if cfg is incomplete.
func New(cfg Config) (*Server, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	if cfg.Sessions == nil {
		cfg.Sessions = func(context.Context) ([]holdfast.SessionStatus, error) { return nil, nil }
	}
	if cfg.RouteLoads == nil {
		cfg.RouteLoads = func(context.Context) ([]api.RouteUsage, error) { return nil, nil }
	}
	if cfg.Advice == nil {
		cfg.Advice = func(context.Context) ([]api.ServiceAdvice, error) { return nil, nil }
	}
	if cfg.Scaling == nil {
		cfg.Scaling = func(context.Context) ([]api.ServiceScaling, error) { return nil, nil }
	}
	if cfg.Cluster == nil {
		cfg.Cluster = func() api.ClusterInfo { return api.ClusterInfo{} }
	}
	if cfg.Problems == nil {
		cfg.Problems = func(context.Context) []api.Problem { return nil }
	}
	mux := http.NewServeMux()
	s := &Server{cfg: cfg, handler: compressApps(mux), api: humago.New(mux, document())}
	s.api.UseMiddleware(s.markStale, s.guard)
	s.routeSystem()
	s.routeOverview()
	s.routeApps()
	s.routeServices()
	s.routeFleets()
	s.routeReplicas()
	s.routeProcesses()
	s.routeImages()
	s.routeVolumes()
	s.routeSessions()
	s.routeCluster()
	s.routeRecovery()
	s.routeUsers()
	s.routeAudit()
	s.routeAlerts()
	s.routeIngress()
	s.routeSecrets()
	return s, nil
}

// Handler returns the API's HTTP handler. Requests from cluster.Listener carry an authenticated identity. All other
// requests are treated as coming from a local admin, so they must arrive only through a socket restricted to root.
func (s *Server) Handler() http.Handler { return s.handler }

// compressApps compresses the responses that list every replica. With 10,000 replicas they have several megabytes,
// and on Kubernetes they pass through the API server and a kubelet.
func compressApps(routes http.Handler) http.Handler {
	mux, compressed := http.NewServeMux(), gzhttp.GzipHandler(routes)
	mux.Handle("GET /v1/apps", compressed)
	mux.Handle("GET /v1/apps/{app}", compressed)
	mux.Handle("/", routes)
	return mux
}

// Serve serves on l until ctx is done. It then ends all streams, closes connections to processes, closes l
// and returns nil.
func (s *Server) Serve(ctx context.Context, l net.Listener) error {
	srv := &http.Server{
		Handler:           s.handler,
		ReadHeaderTimeout: 10 * time.Second,
		BaseContext:       func(net.Listener) context.Context { return ctx },
		ConnContext:       withLocal,
		ErrorLog:          slog.NewLogLogger(s.cfg.Log.Handler(), slog.LevelWarn),
	}
	done := make(chan struct{})
	stop := context.AfterFunc(ctx, func() {
		defer close(done)
		grace, cancel := context.WithTimeout(context.WithoutCancel(ctx), 2*time.Second)
		defer cancel()
		if srv.Shutdown(grace) != nil {
			_ = srv.Close()
		}
	})
	err := srv.Serve(l)
	if !stop() {
		<-done
	}
	if ctx.Err() != nil && errors.Is(err, http.ErrServerClosed) {
		return nil
	}
	return err
}

// document returns the OpenAPI configuration, without operations.
func document() huma.Config {
	registry := huma.NewMapRegistry("#/components/schemas/", schemaName)
	return huma.Config{
		OpenAPI: &huma.OpenAPI{
			OpenAPI: "3.1.0",
			Info: &huma.Info{
				Title:   "Holdfast",
				Version: "1",
				Description: "The API of a Holdfast agent. It is served on a unix socket for root, and over mutual TLS for users. " +
					"Errors are RFC 9457 problems; `type` is `" + api.ErrorTypePrefix + "` followed by one of invalid, not-found, conflict, " +
					"unavailable, forbidden, unsupported, internal. Streams are newline-delimited JSON; a stream that fails ends with the line " +
					"`{\"error\": <problem>}`.",
			},
			Components: &huma.Components{Schemas: registry},
		},
		OpenAPIPath:                  "/openapi",
		Formats:                      huma.DefaultFormats,
		DefaultFormat:                "application/json",
		RejectUnknownQueryParameters: true,
	}
}
