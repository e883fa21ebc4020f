package api

import (
	"context"
	"net/http"
)

// Switchover starts moving a database's primary to the standby on node, or to any synchronous standby if node is "".
func (c *Client) Switchover(ctx context.Context, app, service, node string) (Changes, error) {
	return c.memberAction(ctx, app, service, "switchover", node, false)
}

// ForcePromotion promotes a database's member on node although it may lack commits. The change's reason says which.
func (c *Client) ForcePromotion(ctx context.Context, app, service, node string, dryRun bool) (Changes, error) {
	return c.memberAction(ctx, app, service, "promote", node, dryRun)
}

// RebuildStandby replaces the data of a database's standby on node with a new copy of the primary's.
func (c *Client) RebuildStandby(ctx context.Context, app, service, node string, dryRun bool) (Changes, error) {
	return c.memberAction(ctx, app, service, "rebuild", node, dryRun)
}

func (c *Client) memberAction(ctx context.Context, app, service, name, node string, dryRun bool) (Changes, error) {
	return get[Changes](ctx, c, call{
		method: http.MethodPost, path: apiPath("apps", app, "services", service, "database", name), query: values("node", node, "dryRun", flag(dryRun)),
	})
}
