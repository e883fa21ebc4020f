package server

import (
	"context"
	"io"
	"reflect"

	"github.com/danielgtaylor/huma/v2"

	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func (s *Server) routeBuilds(tag string) {
	handle(s, operation("GET /v1/nodes/{node}/build", "get-build", tag, "Get the version of a node's binary"),
		func(ctx context.Context, in *NodePath) (api.Build, error) {
			n, err := s.nodeToUpgrade(in.Node)
			if err != nil {
				return api.Build{}, err
			}
			return s.cfg.Builds.Build(ctx, n.ID)
		})
	load := operation("PUT /v1/nodes/{node}/build", "upgrade-node", tag, "Replace a node's binary; its containers keep running")
	load.RequestBody = bytesBody(api.ContentTypeProgram, "The holdfast binary")
	handleRaw(s, load, s.response("The new build", "application/json", reflect.TypeFor[api.Build]()), s.upgradeNode)
}

// nodeToUpgrade returns a node by its name or ID.
func (s *Server) nodeToUpgrade(ref string) (*holdfast.Node, error) {
	if s.cfg.Builds == nil {
		return nil, holdfast.Errorf(holdfast.ErrUnsupported, "this agent cannot replace its own binary")
	}
	return findNode(s.cfg.State.Snapshot(), ref)
}

type upgradeInput struct {
	NodePath
	Sum string `query:"sum" required:"true" pattern:"^[0-9a-f]{64}$" doc:"SHA-256 of the binary, in hex"`
}

func (s *Server) upgradeNode(ctx context.Context, in *upgradeInput) (*huma.StreamResponse, error) {
	n, err := s.nodeToUpgrade(in.Node)
	if err != nil {
		return nil, err
	}
	if peer, ok := cluster.PeerOf(ctx); ok && peer.Kind == cluster.NodeKind {
		if role := s.cfg.State.Snapshot().NodeStatus(peer.ID).Role; role != holdfast.RoleMember {
			return nil, holdfast.Errorf(holdfast.ErrForbidden, "%s is a worker and may not upgrade other nodes: run the command on a member", peer)
		}
	}
	return uploadOf(func(ctx context.Context, program io.Reader) (any, error) {
		return s.cfg.Builds.Upgrade(ctx, n.ID, in.Sum, program)
	}), nil
}
