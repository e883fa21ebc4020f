package api

import (
	"context"
	"net/http"
	"net/netip"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// IngressView is the cluster's ingress settings and each node's report on them.
type IngressView struct {
	holdfast.Ingress
	Nodes []IngressNode `json:"nodes" doc:"Sorted by name"`
	Stale bool          `json:"stale,omitempty" doc:"The cluster has no quorum, so the reports may be out of date"`
}

// IngressNode is one node of an IngressView. The report of a dead node is empty.
type IngressNode struct {
	Name    string     `json:"name"`
	Address netip.Addr `json:"address,omitzero"`
	Dead    bool       `json:"dead,omitempty"`
	Drained bool       `json:"drained,omitempty"`
	holdfast.IngressStatus
}

// IngressUpdate changes the fields of holdfast.Ingress that it sets.
type IngressUpdate struct {
	HealthPort     *uint16            `json:"healthPort,omitempty"`
	DrainDelay     *holdfast.Duration `json:"drainDelay,omitempty"`
	TrustedProxies *[]netip.Prefix    `json:"trustedProxies,omitempty"`
}

// Ingress returns the ingress settings and their status.
func (c *Client) Ingress(ctx context.Context) (IngressView, error) {
	return get[IngressView](ctx, c, call{method: http.MethodGet, path: apiPath("ingress")})
}

// UpdateIngress changes the ingress settings. The nodes apply them shortly after it returns.
func (c *Client) UpdateIngress(ctx context.Context, u IngressUpdate) error {
	return c.send(ctx, call{method: http.MethodPost, path: apiPath("ingress"), json: u})
}

// PutFloatingIP adds a floating IP, or replaces its settings. It returns ErrConflict if another machine uses the address.
func (c *Client) PutFloatingIP(ctx context.Context, ip holdfast.FloatingIP) error {
	return c.send(ctx, call{method: http.MethodPost, path: apiPath("ingress", "ips"), json: ip})
}

// RemoveFloatingIP removes a floating IP.
func (c *Client) RemoveFloatingIP(ctx context.Context, addr netip.Addr) error {
	return c.send(ctx, call{method: http.MethodDelete, path: apiPath("ingress", "ips", addr.String())})
}
