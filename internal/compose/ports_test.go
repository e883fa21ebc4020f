package compose_test

import (
	"fmt"
	"strings"
	"testing"
)

func TestAPortBesideAGuardedRouteIsNoted(t *testing.T) {
	for port, want := range map[string]bool{"8080:80": true, "80": true, "127.0.0.1:8080:80": false, "8080:81": false, "8080:80/udp": false} {
		p, err := load(t, fmt.Sprintf(`services: {web: {image: web, ports: [%q], x-holdfast: {route: {path: /admin, port: 80, allow: [10.0.0.0/8]}}}}`, port))
		if err != nil {
			t.Fatal(err)
		}
		if strings.Contains(fmt.Sprint(p.Notes), "bypasses the access rules") != want {
			t.Errorf("%s: notes %v, want a warning: %v", port, p.Notes, want)
		}
	}
}
