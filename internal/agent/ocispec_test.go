package agent

import (
	"errors"
	"os"
	"slices"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/opencontainers/runtime-spec/specs-go"

	"github.com/holdfast/holdfast/internal/container"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func TestArgv(t *testing.T) {
	image := v1.Config{Entrypoint: []string{"/entry"}, Cmd: []string{"a"}}
	for _, tc := range []struct {
		name    string
		process holdfast.Process
		want    []string
	}{
		{"image's", holdfast.Process{}, []string{"/entry", "a"}},
		{"command", holdfast.Process{Command: []string{"b"}}, []string{"/entry", "b"}},
		{"entrypoint drops the image's command", holdfast.Process{Entrypoint: []string{"/mine"}}, []string{"/mine"}},
		{"both", holdfast.Process{Entrypoint: []string{"/mine"}, Command: []string{"b"}}, []string{"/mine", "b"}},
		{"empty entrypoint", holdfast.Process{Entrypoint: []string{}, Command: []string{"b"}}, []string{"b"}},
		{"empty command", holdfast.Process{Command: []string{}}, []string{"/entry"}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			if got := argv(tc.process, image); !slices.Equal(got, tc.want) {
				t.Fatalf("got %q, want %q", got, tc.want)
			}
		})
	}
}

// Files with similar paths stay distinct, and executable files stay executable.
func TestFilesAreMountedAsTheyAre(t *testing.T) {
	tk := &task{oci: &specs.Spec{}}
	dir := t.TempDir()
	for _, f := range []file{{target: "/run/secrets/db/password", data: []byte("one"), mode: 0o400}, {target: "/run/secrets/db_password", data: []byte("two"), mode: 0o555}} {
		f.uid, f.gid = os.Getuid(), os.Getgid()
		if err := tk.mountFile(dir, f); err != nil {
			t.Fatal(err)
		}
		m := tk.oci.Mounts[len(tk.oci.Mounts)-1]
		if slices.Contains(m.Options, "noexec") != (f.mode&0o111 == 0) {
			t.Errorf("%s with mode %o: %v", f.target, f.mode, m.Options)
		}
	}
	for i, want := range []string{"one", "two"} {
		if got, err := os.ReadFile(tk.oci.Mounts[i].Source); err != nil || string(got) != want {
			t.Errorf("%s: %q, %v", tk.oci.Mounts[i].Destination, got, err)
		}
	}
}

func TestEmptyPartsOfAUserAreTheImages(t *testing.T) {
	for _, c := range []struct{ own, image, want string }{
		{"", "app:staff", "app:staff"},
		{":", "app", "app"},
		{"", "", ""},
		{"1000:", "app", "1000"},
		{":100", "app:staff", "app:100"},
		{":100", "", "0:100"},
		{"a:b", "app", "a:b"},
	} {
		if got := userOf(c.own, c.image); got != c.want {
			t.Errorf("%q of an image with %q: %q, want %q", c.own, c.image, got, c.want)
		}
	}
}

func TestEnvironmentLaterWins(t *testing.T) {
	got := container.MergeEnv([]string{"A=1", "B=1"}, []string{"B=2", "C=2"}, []string{"A=3"})
	if want := []string{"A=3", "B=2", "C=2"}; !slices.Equal(got, want) {
		t.Fatalf("got %q, want %q", got, want)
	}
}

func TestDockersDefaults(t *testing.T) {
	oci, err := ociSpec(&holdfast.Spec{Name: "web"}, v1.Config{Cmd: []string{"x"}}, "web-1")
	if err != nil {
		t.Fatal(err)
	}
	switch {
	case oci.Process.NoNewPrivileges:
		t.Error("set-user-ID programs such as sudo do not work")
	case oci.Linux.Seccomp == nil:
		t.Error("no seccomp profile")
	case len(oci.Linux.MaskedPaths) == 0 || len(oci.Linux.ReadonlyPaths) == 0:
		t.Error("paths are not masked")
	case slices.Contains(oci.Process.Capabilities.Bounding, "CAP_SYS_ADMIN"):
		t.Error("CAP_SYS_ADMIN is left")
	case *oci.Linux.Resources.Pids.Limit != defaultPIDs:
		t.Error("processes are not limited")
	case oci.Linux.Resources.Devices[0].Allow:
		t.Error("devices are not denied first")
	}
}

func TestBadSpecsAreRefused(t *testing.T) {
	for _, tc := range []struct {
		name string
		spec holdfast.Spec
	}{
		{"no command", holdfast.Spec{}},
		{"capability", holdfast.Spec{Process: holdfast.Process{Command: []string{"x"}}, Security: holdfast.Security{CapAdd: []string{"FLY"}}}},
		{"device", holdfast.Spec{Process: holdfast.Process{Command: []string{"x"}}, Security: holdfast.Security{Devices: []holdfast.Device{{Source: "/nowhere"}}}}},
		{"device rule", holdfast.Spec{Process: holdfast.Process{Command: []string{"x"}}, Security: holdfast.Security{DeviceCgroupRule: []string{"c one:two r"}}}},
		{"umask", holdfast.Spec{Process: holdfast.Process{Command: []string{"x"}, Umask: "9"}}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			if _, err := ociSpec(&tc.spec, v1.Config{}, "h"); !errors.Is(err, holdfast.ErrInvalid) {
				t.Fatalf("got %v", err)
			}
		})
	}
}

func TestCapabilities(t *testing.T) {
	got, err := capabilities(holdfast.Security{CapDrop: []string{"ALL"}, CapAdd: []string{"net_bind_service", "CAP_CHOWN"}})
	if err != nil || !slices.Equal(got, []string{"CAP_CHOWN", "CAP_NET_BIND_SERVICE"}) {
		t.Fatalf("got %q, %v", got, err)
	}
}
