package control

import (
	"context"

	"github.com/holdfast/holdfast/internal/store"
)

// Ask reads the value of an external signal of a service of app.
func Ask(ctx context.Context, s *store.Store, app, url, query string) (float64, error) {
	client := clientOf(s, app)
	defer client.CloseIdleConnections()
	return fetch(ctx, client, metricKey{app, url, query})
}
