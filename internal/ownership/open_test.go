package ownership

import (
	"testing"
	"time"
)

// Open uses the URL's host unchanged, whatever its name.
func TestOpen(t *testing.T) {
	for url, want := range map[string]string{
		"redis://valkey:6379/1":       "valkey:6379",
		"rediss://valkey.example.com": "valkey.example.com:6379",
		"valkey://redis:6380":         "redis:6380",
		"valkeys://valkey":            "valkey:6379",
	} {
		b, err := Open(url, time.Hour)
		if err != nil {
			t.Errorf("%s: %v", url, err)
			continue
		}
		if opt := b.client.Options(); opt.Addr != want || (opt.TLSConfig != nil) != (url[5] == 's' || url[6] == 's') {
			t.Errorf("%s is at %s, TLS: %t; want %s", url, opt.Addr, opt.TLSConfig != nil, want)
		}
		b.Close()
	}
}
