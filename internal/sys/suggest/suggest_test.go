package suggest

import "testing"

func TestNearest(t *testing.T) {
	names := []string{"web", "api", "database", "site"}
	for name, want := range map[string]string{
		"wbe": "web", "weeb": "web", "databse": "database", "sites": "site", "postgres": "", "x": "", "ap": "api", "": "",
	} {
		if got := Nearest(name, names); got != want {
			t.Errorf("nearest to %q is %q, want %q", name, got, want)
		}
	}
}
