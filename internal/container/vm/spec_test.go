//go:build linux

package vm

import (
	"encoding/json"
	"errors"
	"math"
	"slices"
	"strings"
	"testing"

	"github.com/opencontainers/runtime-spec/specs-go"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func mounting(source string) container.Spec {
	oci := container.DefaultSpec()
	oci.Process.Args = []string{"server"}
	oci.Mounts = []specs.Mount{{Type: "bind", Source: source, Destination: "/data", Options: []string{"rbind", "rro"}}}
	return container.Spec{OCI: oci, Rootfs: container.Rootfs{EROFS: source + "/image"}, Log: container.Log{Path: source + "/log"}}
}

func TestSplitGivesEachSideOnlyItsPart(t *testing.T) {
	dir := t.TempDir()
	spec := mounting(dir)
	spec.OCI.Process.Env, spec.OCI.Process.Capabilities.Bounding = []string{"PASSWORD=x"}, []string{"CAP_SYS_ADMIN"}
	spec.Labels = map[string]string{container.FencedLabel: "db"}
	s, err := split(spec, holdfast.Emulation)
	if err != nil {
		t.Fatal(err)
	}
	outer, _ := json.Marshal(s.outer)
	inner, _ := json.Marshal(s.inner)
	for text, want := range map[string][2]bool{
		dir: {true, false}, container.FencedLabel: {true, false}, "PASSWORD": {false, true}, "CAP_SYS_ADMIN": {false, true}, "/dev/kvm": {},
	} {
		if got := [2]bool{strings.Contains(string(outer), text), strings.Contains(string(inner), text)}; got != want {
			t.Errorf("%s is on the node and in the guest: %v, want %v", text, got, want)
		}
	}
	if !slices.ContainsFunc(s.outer.OCI.Mounts, func(m specs.Mount) bool { return m.Source == dir && slices.Contains(m.Options, "rro") }) {
		t.Error("the node does not enforce the read-only mount")
	}
	if spec.OCI.Mounts[0].Source != dir {
		t.Error("the caller's spec has changed")
	}
}

func TestSplitRefusesADevice(t *testing.T) {
	if _, err := split(mounting("/dev/null"), holdfast.KVM); !errors.Is(err, holdfast.ErrUnsupported) {
		t.Error(err)
	}
}

func TestAGuestCannotHideOrInventUsage(t *testing.T) {
	for _, lie := range []int64{math.MinInt64, 0, math.MaxInt64} {
		s := merge(container.Stats{CPU: 7, Memory: 100, OOMKills: 1}, container.Stats{CPU: 1, Memory: lie, OOMKills: lie})
		if s.CPU != 7 || s.Memory < 0 || s.MemoryOverhead < 0 || s.Memory+s.MemoryOverhead != 100 || s.OOMKills < 1 {
			t.Errorf("with %d: %+v", lie, s)
		}
	}
}
