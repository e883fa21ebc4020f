package api

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Cluster returns the cluster with its nodes.
func (c *Client) Cluster(ctx context.Context) (ClusterView, error) {
	return get[ClusterView](ctx, c, call{method: http.MethodGet, path: apiPath("cluster")})
}

// MakeToken creates a join token.
func (c *Client) MakeToken(ctx context.Context, r TokenRequest) (TokenView, error) {
	return get[TokenView](ctx, c, call{method: http.MethodPost, path: apiPath("tokens"), json: r})
}

// RotateCA starts a rotation of the cluster's CA, unless one is running. The agent restarts, so the response may be
// lost; check with Rotation.
func (c *Client) RotateCA(ctx context.Context) (RotationView, error) {
	return get[RotationView](ctx, c, call{method: http.MethodPost, path: apiPath("cluster", "rotation")})
}

// Rotation returns the progress of the CA rotation.
func (c *Client) Rotation(ctx context.Context) (RotationView, error) {
	return get[RotationView](ctx, c, call{method: http.MethodGet, path: apiPath("cluster", "rotation")})
}

// Node returns one node by its name or ID.
func (c *Client) Node(ctx context.Context, node string) (NodeView, error) {
	return get[NodeView](ctx, c, call{method: http.MethodGet, path: apiPath("nodes", node)})
}

// ChangeNode applies an action to a node: "drain", "undrain", "promote" or "demote".
func (c *Client) ChangeNode(ctx context.Context, node, verb string) (NodeView, error) {
	return get[NodeView](ctx, c, call{method: http.MethodPost, path: apiPath("nodes", node, verb)})
}

// LabelNode sets labels on a node. An empty value deletes the label.
func (c *Client) LabelNode(ctx context.Context, node string, labels map[string]string) (NodeView, error) {
	return get[NodeView](ctx, c, call{method: http.MethodPost, path: apiPath("nodes", node, "labels"), json: labels})
}

// RemoveNode removes a node from the cluster by revoking its certificate. With force it also removes a live node that
// has replicas or that sessions depend on.
func (c *Client) RemoveNode(ctx context.Context, node string, force bool) (NodeView, error) {
	return get[NodeView](ctx, c, call{method: http.MethodDelete, path: apiPath("nodes", node), query: values("force", flag(force))})
}

// KillNode simulates a node failure. It kills the node's agent, gateway, session store and replicas KillDelay after
// returning. The node restarts after dead, which is 5 s to 5 min in whole seconds. It returns ErrConflict for the node
// that serves the request, and for a node that quorum depends on.
func (c *Client) KillNode(ctx context.Context, node string, dead time.Duration) error {
	return c.send(ctx, call{method: http.MethodPost, path: apiPath("nodes", node, "kill"), query: values("seconds", strconv.Itoa(int(dead.Seconds())))})
}

// Build describes the binary that a node runs. It returns ErrUnavailable if the node is unreachable.
func (c *Client) Build(ctx context.Context, node string) (Build, error) {
	return get[Build](ctx, c, call{method: http.MethodGet, path: apiPath("nodes", node, "build")})
}

// Upgrade replaces a node's binary with program, whose SHA-256 is sum. The node's agent restarts, so the response may
// be lost; check with Build. It returns ErrInvalid if the binary is corrupt or incompatible, and ErrConflict if an
// upgrade is in progress.
func (c *Client) Upgrade(ctx context.Context, node, sum string, program io.Reader) (Build, error) {
	return get[Build](ctx, c, call{
		method: http.MethodPut, path: apiPath("nodes", node, "build"), query: values("sum", sum), raw: program, rawType: ContentTypeProgram,
	})
}

// BackupCluster writes a backup, encrypted for the given age public keys, to w. After an error it is incomplete.
func (c *Client) BackupCluster(ctx context.Context, recipients []string, w io.Writer) error {
	resp, err := c.do(ctx, call{method: http.MethodPost, path: apiPath("cluster", "backup"), json: map[string][]string{"recipients": recipients}})
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if _, err := io.Copy(w, resp.Body); err != nil {
		return fmt.Errorf("receive the backup: %w", err)
	}
	if why := resp.Trailer.Get(ErrorTrailer); why != "" {
		return holdfast.Errorf(holdfast.ErrUnavailable, "back up the cluster: %s", why)
	}
	return nil
}

// RestoreCluster restores a decrypted backup, with this node as the cluster's only node. It returns ErrConflict unless
// the node is alone and has no apps or users. It works only on the local socket, and the agent restarts afterwards.
func (c *Client) RestoreCluster(ctx context.Context, backup io.Reader) (RecoveryReport, error) {
	return get[RecoveryReport](ctx, c, call{method: http.MethodPost, path: apiPath("cluster", "restore"), raw: backup, rawType: ContentTypeBackup})
}

// RecoverCluster makes this member the only member of a cluster that has lost quorum. It returns ErrConflict if this
// node or a reachable one has quorum, or if a member with newer state is running. It works only on the local socket.
// With dryRun it only reports what may be lost; otherwise the agent restarts afterwards.
func (c *Client) RecoverCluster(ctx context.Context, dryRun bool) (RecoveryReport, error) {
	return get[RecoveryReport](ctx, c, call{method: http.MethodPost, path: apiPath("cluster", "recover"), query: values("dryRun", flag(dryRun))})
}

// ReaddressCluster gives this node the members' new addresses, as IP or IP:PORT. It works only on the local socket, and
// the agent restarts afterwards.
func (c *Client) ReaddressCluster(ctx context.Context, addresses []string) (RecoveryReport, error) {
	return get[RecoveryReport](ctx, c, call{method: http.MethodPost, path: apiPath("cluster", "addresses"), json: map[string][]string{"addresses": addresses}})
}
