package api

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"time"

	"github.com/holdfast/holdfast"
)

// Cluster returns the cluster with its nodes.
func (c *Client) Cluster(ctx context.Context) (ClusterView, error) {
	return get[ClusterView](ctx, c, call{method: http.MethodGet, path: at("cluster")})
}

// MakeToken makes a join token.
func (c *Client) MakeToken(ctx context.Context, r TokenRequest) (TokenView, error) {
	return get[TokenView](ctx, c, call{method: http.MethodPost, path: at("tokens"), json: r})
}

// RotateCA starts a rotation of the cluster's CA, unless one is running. The agent restarts, so the answer may be lost: Rotation tells.
func (c *Client) RotateCA(ctx context.Context) (RotationView, error) {
	return get[RotationView](ctx, c, call{method: http.MethodPost, path: at("cluster", "rotation")})
}

// Rotation returns the progress of the CA rotation.
func (c *Client) Rotation(ctx context.Context) (RotationView, error) {
	return get[RotationView](ctx, c, call{method: http.MethodGet, path: at("cluster", "rotation")})
}

// Node returns one node by its name or ID.
func (c *Client) Node(ctx context.Context, node string) (NodeView, error) {
	return get[NodeView](ctx, c, call{method: http.MethodGet, path: at("nodes", node)})
}

// ChangeNode does one of drain, undrain, promote and demote to a node.
func (c *Client) ChangeNode(ctx context.Context, node, verb string) (NodeView, error) {
	return get[NodeView](ctx, c, call{method: http.MethodPost, path: at("nodes", node, verb)})
}

// LabelNode sets labels of a node; an empty value takes one away.
func (c *Client) LabelNode(ctx context.Context, node string, labels map[string]string) (NodeView, error) {
	return get[NodeView](ctx, c, call{method: http.MethodPost, path: at("nodes", node, "labels"), json: labels})
}

// RemoveNode takes a node's certificate back.
func (c *Client) RemoveNode(ctx context.Context, node string, force bool) (NodeView, error) {
	return get[NodeView](ctx, c, call{method: http.MethodDelete, path: at("nodes", node), query: values("force", flag(force))})
}

// KillNode has a node's agent, gateway, session store and replicas die, KillDelay after it returns. The node comes back by itself when it
// has been dead for so long: 5 s to 5 min, in whole seconds. ErrConflict for the node that answers, and one without which there is no majority.
func (c *Client) KillNode(ctx context.Context, node string, dead time.Duration) error {
	_, err := get[none](ctx, c, call{method: http.MethodPost, path: at("nodes", node, "kill"), query: values("seconds", strconv.Itoa(int(dead.Seconds())))})
	return err
}

// Build returns the program that a node runs. ErrUnavailable when the node does not answer.
func (c *Client) Build(ctx context.Context, node string) (Build, error) {
	return get[Build](ctx, c, call{method: http.MethodGet, path: at("nodes", node, "build")})
}

// Upgrade has a node run another program, of that SHA-256. The node's agent begins anew with it; its answer may be lost by
// that: Build tells. ErrInvalid, ErrConflict.
func (c *Client) Upgrade(ctx context.Context, node, sum string, program io.Reader) (Build, error) {
	return get[Build](ctx, c, call{
		method: http.MethodPut, path: at("nodes", node, "build"), query: values("sum", sum), raw: program, rawType: ContentTypeProgram,
	})
}

// BackupCluster writes a backup, encrypted for the given age public keys, to w. After an error it is incomplete.
func (c *Client) BackupCluster(ctx context.Context, recipients []string, w io.Writer) error {
	resp, err := c.do(ctx, call{method: http.MethodPost, path: at("cluster", "backup"), json: map[string][]string{"recipients": recipients}})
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

// RestoreCluster is Recovery.Restore.
func (c *Client) RestoreCluster(ctx context.Context, backup io.Reader) (RecoveryReport, error) {
	return get[RecoveryReport](ctx, c, call{method: http.MethodPost, path: at("cluster", "restore"), raw: backup, rawType: ContentTypeBackup})
}

// RecoverCluster is Recovery.Recover.
func (c *Client) RecoverCluster(ctx context.Context, dryRun bool) (RecoveryReport, error) {
	return get[RecoveryReport](ctx, c, call{method: http.MethodPost, path: at("cluster", "recover"), query: values("dryRun", flag(dryRun))})
}

// ReaddressCluster is Recovery.Readdress.
func (c *Client) ReaddressCluster(ctx context.Context, addresses []string) (RecoveryReport, error) {
	return get[RecoveryReport](ctx, c, call{method: http.MethodPost, path: at("cluster", "addresses"), json: map[string][]string{"addresses": addresses}})
}
