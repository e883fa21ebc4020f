package cli

import (
	"context"
	"strings"
)

// nodeNames returns a replacer from node IDs to names. IDs stay for nodes that share a name, and
// for all nodes if the request fails.
func (a *app) nodeNames(ctx context.Context) *strings.Replacer {
	nodes, err := a.api().Nodes(ctx)
	if err != nil {
		return strings.NewReplacer()
	}
	holders := map[string]int{}
	for _, n := range nodes {
		holders[n.Name]++
	}
	var pairs []string
	for _, n := range nodes {
		if n.ID != "" && n.Name != "" && holders[n.Name] == 1 {
			pairs = append(pairs, n.ID, n.Name)
		}
	}
	return strings.NewReplacer(pairs...)
}
