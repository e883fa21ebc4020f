package validate

import (
	"errors"
	"strings"
	"testing"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// The cases in internal/compose/testdata cover the mistakes that users usually make in a file. These tests cover the other rules,
// on which the server relies when a client sends a deployment that no loader has seen.

type spec = holdfast.Spec

// deployment returns a valid deployment of the services web and db.
func deployment() *holdfast.Deployment {
	d := &holdfast.Deployment{Name: "shop"}
	for _, name := range []string{"web", "db"} {
		d.Services = append(d.Services, spec{Name: name, Image: "example.com/" + name, Kind: holdfast.Stateless, Mode: holdfast.Replicated, Replicas: 1})
	}
	return d
}

func withMount(m holdfast.Mount) func(*spec) {
	return func(s *spec) { s.Mounts = []holdfast.Mount{m} }
}

func withPort(p holdfast.Port) func(*spec) {
	p.Target, p.Protocol, p.Mode = 80, "tcp", "ingress"
	return func(s *spec) { s.Ports = []holdfast.Port{p} }
}

func withResources(r holdfast.Resources) func(*spec) {
	return func(s *spec) { s.Resources = r }
}

func TestEachRuleNamesItsKey(t *testing.T) {
	if err := Check(deployment()); err != nil {
		t.Fatal(err)
	}
	for want, change := range map[string]func(*spec){
		`working_dir: "app" must be an absolute path`: func(s *spec) { s.Process.WorkingDir = "app" },
		"oom_score_adj: must be between":              func(s *spec) { s.Process.OOMScoreAdj = -1001 },
		`container_name: "a b" is not a valid`:        func(s *spec) { s.ContainerName = "a b" },
		"web: a one-off run must be a job":            func(s *spec) { s.OneOff = &holdfast.OneOff{} },
		"network_mode: cannot be used together":       func(s *spec) { withPort(holdfast.Port{})(s); s.NetworkMode = "host" },
		"reservations.cpus: 2 reserved is more":       withResources(holdfast.Resources{CPUs: 1, ReservedCPUs: 2}),
		"pids_limit: must be a number":                withResources(holdfast.Resources{PIDs: -2}),
		`cpuset: "0;1" is not a list`:                 withResources(holdfast.Resources{CPUSet: "0;1"}),
		"cpu_shares: must be 2 or more":               withResources(holdfast.Resources{CPUShares: 1}),
		"cpu_period: must be between":                 withResources(holdfast.Resources{CPUPeriodMicros: 999}),
		"cpu_quota: must be at least":                 withResources(holdfast.Resources{CPUQuotaMicros: 999}),
		"cpus: cannot be used together":               withResources(holdfast.Resources{CPUs: 1, CPUQuotaMicros: 1000}),
		"memswap_limit: is below mem_limit":           withResources(holdfast.Resources{MemoryBytes: 1 << 30, MemorySwapBytes: 1 << 29}),
		"blkio_config.weight: must be between":        withResources(holdfast.Resources{BlkioWeight: 9}),
		`ports.0: host address "eth0" is not`:         withPort(holdfast.Port{HostIP: "eth0"}),
		"ports.0: published 9-8 is not a range":       withPort(holdfast.Port{First: 9, Last: 8}),
		"ports.0: a port for each replica needs":      withPort(holdfast.Port{PerReplica: true}),
		`volumes.0: target "/a/../etc" must be`:       withMount(holdfast.Mount{Type: "tmpfs", Target: "/a/../etc"}),
		"volumes.0: a bind mount needs a source":      withMount(holdfast.Mount{Type: "bind", Target: "/a"}),
		"volumes.0.source: a tmpfs has no source":     withMount(holdfast.Mount{Type: "tmpfs", Source: "/etc", Target: "/a"}),
		"volumes.0.tmpfs.size: is negative":           withMount(holdfast.Mount{Type: "tmpfs", Target: "/a", SizeBytes: -1}),
		"volumes.0.tmpfs.mode: is not a mode":         withMount(holdfast.Mount{Type: "tmpfs", Target: "/a", FileMode: 0o10000}),
		"volumes.0: an image mount needs a source":    withMount(holdfast.Mount{Type: "image", Target: "/a"}),
		"volumes.0: a copy of project files":          withMount(holdfast.Mount{Type: "project", Source: "files", Target: "/a"}),
	} {
		d := deployment()
		change(&d.Services[0])
		if err := Check(d); !errors.Is(err, holdfast.ErrInvalid) || !strings.Contains(err.Error(), "services.web") || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func TestSecret(t *testing.T) {
	type secret = holdfast.Secret
	for name, c := range map[string]struct {
		secret secret
		valid  bool
	}{
		"largest secret":   {secret{Name: "a", Data: make([]byte, MaxSecretBytes)}, true},
		"too large":        {secret{Name: "a", Data: make([]byte, MaxSecretBytes+1)}, false},
		"largest config":   {secret{Name: "a", Config: true, Data: make([]byte, MaxConfigBytes)}, true},
		"empty":            {secret{Name: "a"}, false},
		"path as its name": {secret{Name: "../a", Data: []byte("x")}, false},
		"path as its app":  {secret{Name: "a", Apps: []string{"b/c"}, Data: []byte("x")}, false},
	} {
		if err := Secret(&c.secret); (err == nil) != c.valid {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestAllocation(t *testing.T) {
	type request = holdfast.AllocationRequest
	for _, c := range []struct {
		id      string
		request request
		valid   bool
	}{
		{"match-1", request{}, true},
		{"match-1", request{Counter: "players", Amount: MaxCount}, true},
		{"a/b", request{}, false},
		{holdfast.AutomaticAllocation + "1", request{}, false},
		{"a", request{Amount: 1}, false},
		{"a", request{Counter: "players", Amount: -1}, false},
		{"a", request{Wait: new(maxAllocationWait + 1)}, false},
	} {
		if err := Allocation(c.id, &c.request); (err == nil) != c.valid {
			t.Errorf("%s %+v: %v", c.id, c.request, err)
		}
	}
}
