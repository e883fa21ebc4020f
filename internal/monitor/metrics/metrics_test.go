package metrics

import (
	"context"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/holdfast/holdfast/internal/gateway/cert"
	"github.com/holdfast/holdfast/internal/monitor/health"
	"github.com/holdfast/holdfast/internal/monitor/usage"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/sys/diskspace"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// exported returns the names of the metrics of a node that uses every feature.
func exported(t *testing.T, member, stale bool) map[string]bool {
	now := time.Now()
	snap := store.NewSnapshot(1,
		&holdfast.Node{ID: "1", Name: "twin"}, &holdfast.Node{ID: "2", Name: "twin"}, &holdfast.NodeHealth{Node: "1", DiskLow: true},
		&holdfast.Service{App: "shop", Name: "web"}, &holdfast.Webhook{Name: "ops"}, &holdfast.Backup{Volume: "v", Node: "1", Snapshot: "s"},
		&holdfast.Release{App: "shop", Service: "web", Spec: holdfast.Spec{Sessions: &holdfast.Sessions{MaxBytes: 1}}},
		&holdfast.Database{App: "shop", Service: "db", Replica: "r", Members: []holdfast.DatabaseMember{{Node: "1"}}},
		&holdfast.ReplicatedVolume{Database: holdfast.Database{Volume: "v", Primary: "1", Members: []holdfast.DatabaseMember{{Node: "1"}}}},
		&holdfast.VolumeCopy{Volume: "v", Node: "1", Mount: holdfast.VolumeMount{Mounted: true}, MemberStatus: holdfast.MemberStatus{Lag: map[string]int64{"1": 0}}},
		&holdfast.Status{ID: "r", Database: &holdfast.MemberStatus{Lag: map[string]int64{"1": 0}, Backup: holdfast.BackupStatus{Archived: now}}},
	)
	registry := prometheus.NewRegistry()
	registry.MustRegister(Collector{
		Probes: health.Probes{
			Disk: func() (diskspace.Space, error) { return diskspace.Of(".") }, Certificate: func() (time.Time, time.Time) { return now, now },
			Hosts: func(context.Context) (map[string]cert.Validity, error) { return map[string]cert.Validity{"": {}}, nil },
		},
		Snapshot: func() *store.Snapshot { return snap }, IsMember: func() bool { return member }, Stale: func() (time.Time, bool) { return now, stale },
		LastBackup: now.Unix, Use: func() []usage.ServiceUse { return []usage.ServiceUse{{}} },
		Sessions: func(context.Context) ([]holdfast.SessionStatus, error) {
			return []holdfast.SessionStatus{{App: "shop", Service: "web"}}, nil
		},
	})
	families, err := registry.Gather()
	if err != nil {
		t.Fatal(err)
	}
	names := map[string]bool{}
	for _, f := range families {
		names[f.GetName()] = true
	}
	return names
}

func TestOnlyCurrentStateIsExported(t *testing.T) {
	for _, names := range []map[string]bool{exported(t, false, false), exported(t, true, true)} {
		if names["holdfast_node_alive"] || !names["holdfast_quorum"] {
			t.Errorf("exported %v", names)
		}
	}
}

func TestRulesDashboardAndDocsMatchTheMetrics(t *testing.T) {
	read := func(path string) string {
		text, err := os.ReadFile("../../../" + path)
		if err != nil {
			t.Fatal(err)
		}
		return string(text)
	}
	names, docs, gateway := exported(t, true, false), read("docs/operate/monitoring.md"), read("internal/gateway/metrics.go")
	uses := docs + read("internal/cli/monitoring/holdfast-rules.yml") + read("internal/cli/monitoring/holdfast-dashboard.json")
	for _, name := range regexp.MustCompile(`holdfast_\w+`).FindAllString(uses, -1) {
		short := strings.TrimSuffix(strings.TrimPrefix(name, "holdfast_gateway_"), "_bucket")
		if !names[name] && !strings.Contains(gateway, `desc("`+short+`"`) {
			t.Errorf("%s is used, but not exported", name)
		}
	}
	for name := range names {
		if !strings.Contains(docs, "`"+name+"`") {
			t.Errorf("%s is not documented", name)
		}
	}
}
