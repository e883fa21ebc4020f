package server

import (
	"context"
	"io"
	"syscall"

	"github.com/danielgtaylor/huma/v2"

	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func (s *Server) routeReplicas() {
	const tag = "replicas"
	handle(s, operation("GET /v1/replicas", "list-replicas", tag, "List replicas, of all apps or of one"), s.replicas)
	handle(s, operation("GET /v1/replicas/{replica}", "get-replica", tag, "Get a replica"),
		func(_ context.Context, in *ReplicaPath) (api.ReplicaView, error) { return s.replica(in.Replica) })
	handle(s, operation("GET /v1/replicas/{replica}/disk", "disk-usage", tag, "Measure a replica's disk use"), s.diskUsage)
	handle(s, operation("POST /v1/replicas/{replica}/signal", "signal-replica", tag,
		"Signal a replica's main process; a replica that exits is replaced"), s.signal)
	handleRaw(s, operation("GET /v1/replicas/{replica}/files", "copy-from", tag, "Download a file or directory of a replica as a tar"),
		s.response("Tar", api.ContentTypeTar, nil), s.copyFrom)
	put := operation("PUT /v1/replicas/{replica}/files", "copy-to", tag, "Unpack a tar into a directory of a replica")
	put.RequestBody = bytesBody(api.ContentTypeTar, "The archive to unpack")
	handleRaw(s, put, responseDoc{204, "204", &huma.Response{Description: "Unpacked"}}, s.copyTo)
}

// ReplicaPath holds the path parameter that names a replica.
type ReplicaPath struct {
	Replica string `path:"replica" maxLength:"255" doc:"ID of the replica"`
}

type replicasInput struct {
	App     string `query:"app" doc:"Only replicas of this app"`
	Service string `query:"service" doc:"Only replicas of this service"`
	Ended   bool   `query:"ended" doc:"Include replicas that have exited"`
}

func (s *Server) replicas(ctx context.Context, in *replicasInput) ([]api.ReplicaView, error) {
	all := viewReplicas(s.cfg.State.Snapshot(), in.App, in.Service, in.Ended)
	return filterVisible(ctx, all, func(c caller, r api.ReplicaView) bool { return c.sees(r.App) }), nil
}

// replica returns one replica. The error for an unknown ID suggests a similar one.
func (s *Server) replica(id string) (api.ReplicaView, error) {
	return viewOneReplica(s.cfg.State.Snapshot(), id)
}

func viewOneReplica(snap *store.Snapshot, id string) (api.ReplicaView, error) {
	r, ok := snap.Replicas.Get(id)
	if !ok {
		return api.ReplicaView{}, notFound("replica", id, keysOf(snap.Replicas))
	}
	return viewReplica(snap, r), nil
}

func (s *Server) diskUsage(ctx context.Context, in *ReplicaPath) (api.DiskUsage, error) {
	r, err := s.replica(in.Replica)
	if err != nil {
		return api.DiskUsage{}, err
	}
	if s.cfg.DiskUsage == nil {
		return api.DiskUsage{}, holdfast.Errorf(holdfast.ErrUnsupported, "this agent cannot measure disk use")
	}
	return s.cfg.DiskUsage(ctx, r.Replica)
}

type signalInput struct {
	ReplicaPath
	Body struct {
		Signal int `json:"signal" minimum:"1" maximum:"64" doc:"Signal number"`
	}
}

func (s *Server) signal(ctx context.Context, in *signalInput) (none, error) {
	if _, err := s.replica(in.Replica); err != nil {
		return none{}, err
	}
	return none{}, s.cfg.Engine.Signal(ctx, in.Replica, syscall.Signal(in.Body.Signal))
}

type copyInput struct {
	ReplicaPath
	Path string `query:"path" required:"true" doc:"Absolute path in the replica"`
}

func (s *Server) copyFrom(_ context.Context, in *copyInput) (*huma.StreamResponse, error) {
	if _, err := s.replica(in.Replica); err != nil {
		return nil, err
	}
	return downloadOf(func(ctx context.Context, tar io.Writer) error {
		return s.cfg.Engine.CopyFrom(ctx, in.Replica, in.Path, tar)
	}), nil
}

func (s *Server) copyTo(_ context.Context, in *copyInput) (*huma.StreamResponse, error) {
	if _, err := s.replica(in.Replica); err != nil {
		return nil, err
	}
	return uploadOf(func(ctx context.Context, tar io.Reader) (any, error) {
		return nil, s.cfg.Engine.CopyTo(ctx, in.Replica, in.Path, tar)
	}), nil
}
