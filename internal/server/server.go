package server

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"time"

	"github.com/danielgtaylor/huma/v2"
	"github.com/danielgtaylor/huma/v2/adapters/humago"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/api"
)

// Config is what the API serves. All fields must be set, but for those with a default.
type Config struct {
	State     State
	Processes Processes
	Logs      Logs
	Copier    Copier
	Images    Images
	Volumes   Volumes
	Router    Router
	Metrics   http.Handler // Prometheus text
	Info      func() api.Info
	// Cluster tells of the cluster that this node is in. Default: it is in none.
	Cluster func() api.ClusterInfo
	// Problems tells what keeps clients from this node's services; it must be quick. Default: nothing.
	Problems func(context.Context) []api.Problem
	// Sessions tells what this node keeps of services' sessions. Default: nothing.
	Sessions func(context.Context) ([]holdfast.SessionStatus, error)
	// Builds are what nodes run. Default: they are not told of, and not changed.
	Builds Builds
	// NewCA makes the successor of the cluster's CA, saves its key on this node, and returns the rotation to it. Default: it is refused.
	NewCA func() (holdfast.Rotation, error)
	// KillNode has a node die after KillDelay, and come back when it has been dead for so long. Default: it is refused.
	KillNode func(ctx context.Context, node string, dead time.Duration) error
	// SessionStore is where the session store answers on this node: HOST:PORT.
	SessionStore string
	// RouteLoads tells what gateways have counted of routes. Default: nothing.
	RouteLoads func(context.Context) ([]api.RouteUsage, error)
	// Advice tells what replicas used, by service. Default: nothing.
	Advice func(context.Context) ([]api.ServiceAdvice, error)
	// Scaling tells why services have the replicas that they have by their load. Default: nothing.
	Scaling func(context.Context) ([]api.ServiceScaling, error)
	// Stale reports whether the node has no quorum, and when one last confirmed State; zero: never. Default: it has one.
	Stale func() (confirmed time.Time, stale bool)
	// LocalOnly refuses all but status, logs, volume export and recovery. Processes, Copier, Images, Router and Metrics may be nil then.
	LocalOnly bool
	// Recovery backs the cluster up and brings it back. Default: that is refused.
	Recovery Recovery
	// Authority makes users' certificates. Default: nobody does.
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
		{"Processes", c.Processes == nil && !c.LocalOnly},
		{"Logs", c.Logs == nil},
		{"Copier", c.Copier == nil && !c.LocalOnly},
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

// Server answers the API's requests.
type Server struct {
	cfg Config
	mux *http.ServeMux
	api huma.API

	told told
}

// New returns a server. ErrInvalid when cfg is not complete.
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
	s := &Server{cfg: cfg, mux: http.NewServeMux()}
	s.api = humago.New(s.mux, document())
	s.api.UseMiddleware(s.markStale, s.guard)
	s.routeSystem()
	s.routeApps()
	s.routeServices()
	s.routeReplicas()
	s.routeProcesses()
	s.routeImages()
	s.routeVolumes()
	s.routeSessions()
	s.routeCluster()
	s.routeRecovery()
	s.routeUsers()
	s.routeAudit()
	return s, nil
}

// Handler returns the whole API as a handler. Requests that cluster.Listener passes on are of whom it names; all others are
// taken for those of a local admin, so nothing but a socket of root's may lead them here.
func (s *Server) Handler() http.Handler { return s.mux }

// Serve answers on l until ctx ends; then streams end, connections to processes are cut, and nothing is left running
// of it. It returns nil when ctx ended, and closes l.
func (s *Server) Serve(ctx context.Context, l net.Listener) error {
	srv := &http.Server{
		Handler:           s.mux,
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

// document is the OpenAPI document before its operations are registered.
func document() huma.Config {
	registry := huma.NewMapRegistry("#/components/schemas/", schemaName)
	return huma.Config{
		OpenAPI: &huma.OpenAPI{
			OpenAPI: "3.1.0",
			Info: &huma.Info{
				Title:   "Holdfast",
				Version: "1",
				Description: "The API of one Holdfast agent: on a unix socket that only root may use, and for users by mutual TLS. " +
					"Errors are RFC 9457 problems; `type` is `" + api.ErrorTypePrefix + "` and one of invalid, not-found, conflict, " +
					"unavailable, forbidden, unsupported, internal. Streams are lines of JSON; one that fails ends with the line " +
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
