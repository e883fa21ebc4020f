package daemon

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"time"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/api"
)

// routeLoadsPath is where the gateway tells the agent what it has counted of each route.
const routeLoadsPath = "/routes"

// routeLoads returns what this node's gateway has counted of each route.
func (d *process) routeLoads(ctx context.Context) ([]api.RouteUsage, error) {
	loads, err := askRouteLoads(ctx, d.gateway)
	if err != nil {
		return nil, err
	}
	var out []api.RouteUsage
	for _, l := range loads {
		out = append(out, api.RouteUsage{Node: d.node.ID, RouteLoad: l})
	}
	return out, nil
}

// routeLoads returns what the gateways of all nodes that answer have counted; own are those of this one.
func (e *Forwarder) routeLoads(own func(context.Context) ([]api.RouteUsage, error)) func(context.Context) ([]api.RouteUsage, error) {
	return func(ctx context.Context) ([]api.RouteUsage, error) {
		all, err := own(ctx)
		if err != nil {
			return all, err
		}
		return Gather(ctx, e, all, func(c *api.Client) ([]api.RouteUsage, error) {
			for theirs, err := range c.RouteStats(ctx, "", "", time.Second, 1) {
				return theirs.Routes, err
			}
			return nil, nil
		})
	}
}

// askRouteLoads asks this node's gateway.
func askRouteLoads(ctx context.Context, gateway *http.Client) ([]holdfast.RouteLoad, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://gateway"+routeLoadsPath, nil)
	if err != nil {
		return nil, fmt.Errorf("ask the gateway about its routes: %w", err)
	}
	resp, err := gateway.Do(req)
	if err != nil {
		return nil, fmt.Errorf("%w: ask the gateway about its routes: %w", holdfast.ErrUnavailable, err)
	}
	defer resp.Body.Close()
	var loads []holdfast.RouteLoad
	if err := json.NewDecoder(resp.Body).Decode(&loads); err != nil {
		return nil, fmt.Errorf("ask the gateway about its routes: %w", err)
	}
	return loads, nil
}
