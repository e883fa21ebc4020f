package agones

import (
	"context"
	"encoding/json"
	"io"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"
	"unicode"
)

// relayOf returns a Relay to a server that impersonates its sidecar, and sends text on each connection.
func relayOf(text string) Relay {
	return Relay{
		Dial: func(context.Context) (net.Conn, error) {
			agent, sidecar := net.Pipe()
			go func() { _, _ = io.WriteString(sidecar, text); sidecar.Close() }()
			return agent, nil
		},
		Views: func(ctx context.Context, _ func(View) error) error { <-ctx.Done(); return nil },
	}
}

func TestAServerCannotFloodTheStore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		reports := 0
		relayOf(strings.Repeat("{}\n", 10)).Run(ctx, func(Report) { reports++ })
		if reports < 60 || reports > reportBurst+60*reportsPerSecond {
			t.Errorf("%d reports in a minute", reports)
		}
	})
}

func FuzzReports(f *testing.F) {
	f.Add(`{"status": {"state": "Ready", "labels": {"agones.dev/sdk-map": "harbor"}, "counters": {"rooms": {"count": 1, "capacity": 2}}}}`)
	f.Add(`{"status": {"state": "\u001b[2J"}}`)
	f.Add(`{"status": {"counters": {"rooms": {"count": -1}}}}`)
	f.Add(`{"unhealthy": "a\nb"}`)
	f.Fuzz(func(t *testing.T, text string) {
		_ = relayOf(text).relay(t.Context(), func(r Report) {
			shown := r.Unhealthy + string(r.Status.State)
			for key, value := range r.Status.Labels {
				shown += key + value
			}
			for name, c := range r.Status.Counters {
				if shown += name; c.Count < 0 || c.Count > c.Capacity {
					t.Errorf("counter %s is %+v", name, c)
				}
			}
			if stored, _ := json.Marshal(r); len(stored) > maxReport || strings.ContainsFunc(shown, unicode.IsControl) {
				t.Errorf("accepted %s", stored)
			}
		})
	})
}
