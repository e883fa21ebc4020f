package agent

import (
	"testing"

	"github.com/holdfast/holdfast/internal/network"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func TestAnEncryptedNetworkOverridesTheNodesMode(t *testing.T) {
	link := holdfast.Link{Mode: "routes"}
	for encrypted, want := range map[bool]network.Path{false: network.Routes, true: network.WireGuard} {
		snap := store.NewSnapshot(1, &holdfast.Node{ID: "a", Link: link},
			&holdfast.App{Name: "bank", Networks: map[string]holdfast.Network{"n": {Encrypted: encrypted}}})
		if got := network.PathBetween(NetworkTable(snap, "a").This.Link, link); got != want {
			t.Errorf("encrypted %v: path %s, want %s", encrypted, got, want)
		}
	}
}
