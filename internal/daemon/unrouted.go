package daemon

import (
	"context"
	"net/http"
	"path"
)

// unroutedPath, followed by a replica's ID, is answered to another node when this one leads no new connection there.
const unroutedPath = "/unrouted"

func (d *process) serveUnrouted(w http.ResponseWriter, r *http.Request) {
	if !d.agent.AwaitUnrouted(r.Context(), path.Base(r.URL.Path)) {
		w.WriteHeader(http.StatusGatewayTimeout)
	}
}

// awaitUnrouted implements agent.Config.Unrouted. A node that cannot be asked keeps no replica from ending.
func (d *process) awaitUnrouted(ctx context.Context, node, replica string) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "https://"+node+unroutedPath+"/"+replica, nil)
	if err != nil || d.peerTransport == nil {
		return
	}
	resp, err := d.peerTransport.RoundTrip(req)
	if err != nil {
		d.cfg.Log.Debug("ask whether a node still leads to a replica", "node", node, "replica", replica, "err", err)
		return
	}
	resp.Body.Close()
}
