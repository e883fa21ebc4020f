package daemon

import (
	"net/http"

	"github.com/holdfast/holdfast/internal/image"
)

// imagesPath is where a node serves its images to the others, on the port between nodes.
const imagesPath = "/images"

// peers are the nodes whose image stores are asked before a registry: all that the cluster does not take for dead. A
// node that is alone has none.
func (d *process) peers() []image.Peer {
	if d.peerTransport == nil {
		return nil
	}
	snap := d.state.Snapshot()
	var all []image.Peer
	for id, n := range snap.Nodes.All("") {
		if id == d.node.ID || !n.Address.IsValid() || snap.Standing(id).Dead() {
			continue
		}
		all = append(all, image.Peer{Name: n.Name, URL: "https://" + id + imagesPath, Transport: d.peerTransport})
	}
	return all
}

// peerImages serves the node's images to other nodes.
func (d *process) peerImages() http.Handler { return http.StripPrefix(imagesPath, d.images.ReadOnly()) }
