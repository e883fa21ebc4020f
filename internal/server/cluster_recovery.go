package server

import (
	"context"
	"io"
	"reflect"

	"github.com/danielgtaylor/huma/v2"
	"github.com/danielgtaylor/huma/v2/adapters/humago"

	"github.com/holdfast/holdfast/internal/cluster"
	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Recovery backs up and restores a cluster. The agent restarts after a successful Restore, Recover or Readdress.
type Recovery interface {
	// Backup writes a backup that is encrypted for the given age public keys.
	Backup(ctx context.Context, recipients []string, w io.Writer) error
	// Restore restores a decrypted backup, with this node as the cluster's only node. It returns ErrConflict unless the
	// node is alone and has no apps or users.
	Restore(ctx context.Context, backup io.Reader) (api.RecoveryReport, error)
	// Recover makes this member the only member of its cluster. It returns ErrConflict if this node or a reachable one
	// has quorum, or if a member with newer state is running.
	Recover(ctx context.Context, dryRun bool) (api.RecoveryReport, error)
	// Readdress gives this node the members' new addresses, as IP or IP:PORT.
	Readdress(ctx context.Context, addresses []string) (api.RecoveryReport, error)
}

type backupInput struct {
	Body struct {
		Recipients []string `json:"recipients" minItems:"1" maxItems:"32" doc:"age public keys"`
	}
}

type recoverClusterInput struct {
	DryRun bool `query:"dryRun" doc:"Only report what may be lost"`
}

type readdressInput struct {
	Body struct {
		Addresses []string `json:"addresses" minItems:"1" maxItems:"32" doc:"IP or IP:PORT of members"`
	}
}

const backupType = "application/octet-stream"

func (s *Server) routeRecovery() {
	const tag = "cluster"
	handleRaw(s, operation("POST /v1/cluster/backup", "backup-cluster", tag, "Download an encrypted backup of state, keys, sessions and local images"),
		s.response("A zip file encrypted with age; incomplete if the trailer "+api.ErrorTrailer+" is set", backupType, nil), s.backupCluster)
	restore := operation("POST /v1/cluster/restore", "restore-cluster", tag, "Restore a backup on an empty node; on the socket only")
	restore.RequestBody = bytesBody(api.ContentTypeBackup, "The decrypted backup")
	handleRaw(s, restore, s.response("What is lost", "application/json", reflect.TypeFor[api.RecoveryReport]()),
		func(ctx context.Context, _ *struct{}) (*huma.StreamResponse, error) {
			if err := s.mayRecover(ctx); err != nil {
				return nil, err
			}
			return uploadOf(func(ctx context.Context, r io.Reader) (any, error) { return s.cfg.Recovery.Restore(ctx, r) }), nil
		})
	handle(s, operation("POST /v1/cluster/recover", "recover-cluster", tag, "Make a member without quorum the only one; on the socket only"),
		func(ctx context.Context, in *recoverClusterInput) (api.RecoveryReport, error) {
			if err := s.mayRecover(ctx); err != nil {
				return api.RecoveryReport{}, err
			}
			return s.cfg.Recovery.Recover(ctx, in.DryRun)
		})
	handle(s, operation("POST /v1/cluster/addresses", "readdress-cluster", tag, "Tell a node the members' new addresses; on the socket only"),
		func(ctx context.Context, in *readdressInput) (api.RecoveryReport, error) {
			if err := s.mayRecover(ctx); err != nil {
				return api.RecoveryReport{}, err
			}
			return s.cfg.Recovery.Readdress(ctx, in.Body.Addresses)
		})
}

var errNoRecovery = holdfast.Errorf(holdfast.ErrUnsupported, "this agent does not support backup and recovery")

// mayRecover refuses remote callers: without quorum a node cannot know whether they have been removed.
func (s *Server) mayRecover(ctx context.Context) error {
	if _, remote := cluster.PeerOf(ctx); remote {
		return holdfast.Errorf(holdfast.ErrForbidden, "this is not possible through a context: run the command on the node itself")
	}
	if s.cfg.Recovery == nil {
		return errNoRecovery
	}
	return nil
}

func (s *Server) backupCluster(_ context.Context, in *backupInput) (*huma.StreamResponse, error) {
	if s.cfg.Recovery == nil {
		return nil, errNoRecovery
	}
	return &huma.StreamResponse{Body: func(hctx huma.Context) {
		_, w := humago.Unwrap(hctx)
		w.Header().Set("Trailer", api.ErrorTrailer)
		out := &bodyWriter{w: w, contentType: backupType}
		err := s.cfg.Recovery.Backup(hctx.Context(), in.Body.Recipients, out)
		auditFrom(hctx.Context()).setError(err)
		if err != nil && out.started {
			w.Header().Set(api.ErrorTrailer, oneLine(err.Error(), maxDetail))
			return
		}
		out.finish(err)
	}}, nil
}
