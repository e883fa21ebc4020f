package api

import (
	"context"
	"net/http"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// FleetView summarizes a service that is a fleet of game servers.
type FleetView struct {
	holdfast.Fleet
	Allocated int `json:"allocated" doc:"Servers that are allocated"`
	Reserved  int `json:"reserved,omitempty" doc:"Servers that have reserved themselves through the SDK"`
	Pending   int `json:"pending,omitempty" doc:"Requests that are waiting for a server"`
}

// GameServer is the answer to an allocation: where its players connect.
type GameServer struct {
	ID      string `json:"id" doc:"ID of the allocation"`
	Service string `json:"service"`
	Slot    int    `json:"slot"`
	Replica string `json:"replica"`
	Address string `json:"address" doc:"The server's node: its label public-address, or else its address"`
	// Fallbacks matter when a node fails. A match that resumes elsewhere keeps its ports.
	Fallbacks []string   `json:"fallbacks,omitempty" doc:"Up to two other nodes, which serve the same ports"`
	Ports     []GamePort `json:"ports,omitempty"`
	URL       string     `json:"url,omitempty" doc:"WebSocket URL, if the fleet has a route; wss:// if that has TLS"`
}

// GamePort is a published port of a game server.
type GamePort struct {
	Name     string `json:"name,omitempty"`
	Port     uint16 `json:"port"`
	Protocol string `json:"protocol" enum:"tcp,udp"`
}

// Allocate returns a server of one of the app's fleets, waiting for one as long as r says. Repeating it with the same id and
// request returns the same server. It returns ErrInvalid if no fleet can ever match r, and ErrConflict if no server became
// available or id was released. After ErrUnavailable the outcome is unknown: repeat the call.
func (c *Client) Allocate(ctx context.Context, app, id string, r holdfast.AllocationRequest) (GameServer, error) {
	return get[GameServer](ctx, c, call{method: http.MethodPut, path: apiPath("apps", app, "allocations", id), json: r})
}

// ReleaseAllocation ends an allocation. If it holds a server, that is stopped without waiting for its clients.
func (c *Client) ReleaseAllocation(ctx context.Context, app, id string) (Changes, error) {
	return get[Changes](ctx, c, call{method: http.MethodDelete, path: apiPath("apps", app, "allocations", id)})
}
