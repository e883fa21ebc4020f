package compose

import (
	"os"
	"reflect"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"
	"github.com/distribution/reference"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// databases lists the images and Debian packages of known stateful servers. A name also matches
// with a dash and a suffix: postgresql-15, redis-server.
var databases = []string{
	"cassandra", "clickhouse", "clickhouse-server", "cockroach", "couchbase", "couchdb", "elasticsearch", "etcd",
	"eventstore", "influxdb", "kafka", "keydb", "mariadb", "memcached", "minio", "mongo", "mongodb", "mssql", "mysql", "nats",
	"neo4j", "opensearch", "percona", "postgis", "postgres", "postgresql", "pgvector", "rabbitmq", "redis", "rethinkdb",
	"scylla", "surrealdb", "timescaledb", "typesense", "valkey", "victoria-metrics", "zookeeper",
}

// kind sets the service's kind, declared or inferred, and the reason.
func (e *entry) kind() {
	s := &e.spec
	switch {
	case e.x.Kind != "":
		s.Kind, s.KindReason = e.x.Kind, "declared"
		return
	case s.Database != nil:
		s.Kind, s.KindReason = holdfast.Stateful, "a replicated database"
		return
	case e.job:
		s.Kind, s.KindReason = holdfast.Stateless, "a job runs to completion"
	default:
		s.Kind, s.KindReason = e.inferKind()
	}
	e.defaulted = append(e.defaulted, "kind")
	switch {
	case s.Kind != holdfast.Stateful:
	case e.databaseName() != "":
		e.remark(at(), "treated as stateful: %s (override with x-holdfast: {kind: …})", s.KindReason)
	default:
		e.remark(at(), "treated as stateful: %s. An update stops the old replica before it starts the new one, causing a few seconds of downtime. "+
			"If two replicas can safely write there at once, as with uploads, set x-holdfast: {kind: stateless} to update without downtime", s.KindReason)
	}
}

func (e *entry) inferKind() (holdfast.Kind, string) {
	if name := e.databaseName(); name != "" {
		return holdfast.Stateful, name + " is a database"
	}
	if why := e.dataMount(); why != "" {
		if shared := e.sharesData(); shared != "" {
			return holdfast.Stateless, shared
		}
		return holdfast.Stateful, why
	}
	return holdfast.Stateless, "no volume, no writable bind mount, not a known database"
}

// databaseName returns the known database that the service's image or packages match, or "".
func (e *entry) databaseName() string {
	var names []string
	if e.source != nil && e.source.Debian != nil {
		names = e.source.Debian.Packages
	} else if e.source == nil || e.source.Build == nil {
		names = []string{imageName(e.c.Image)}
	}
	for _, name := range names {
		for _, db := range databases {
			if name == db || strings.HasPrefix(name, db+"-") && !clientPackage(name) {
				return name
			}
		}
	}
	return ""
}

// clientPackage reports whether name is a database client or tool instead of a server.
func clientPackage(name string) bool {
	for _, part := range []string{"client", "exporter", "tools", "admin", "express", "backup", "commander", "proxy", "sentinel-exporter", "insight"} {
		if strings.Contains(name, part) {
			return true
		}
	}
	return false
}

// imageName is the last part of an image's name, without tag.
func imageName(image string) string {
	ref, err := reference.ParseNormalizedNamed(image)
	if err != nil {
		return ""
	}
	name := reference.Path(ref)
	return name[strings.LastIndexByte(name, '/')+1:]
}

// dataMount describes the first mount with persistent data, or returns "".
func (e *entry) dataMount() string {
	i := slices.IndexFunc(e.spec.Mounts, keepsData)
	if i < 0 {
		return ""
	}
	m := e.spec.Mounts[i]
	if m.Type == "volume" {
		return "writes to the volume " + m.Source + " at " + m.Target
	}
	return "writes to the node's directory " + m.Source + " at " + m.Target
}

// sharesData returns evidence from the Compose file that two replicas may write the data
// concurrently, or "".
func (e *entry) sharesData() string {
	if d := e.c.Deploy; d != nil && d.UpdateConfig != nil && d.UpdateConfig.Order == "start-first" {
		return "shares its data: update_config.order is start-first"
	}
	for _, name := range sortedKeys(e.project.Services) {
		if other := e.project.Services[name]; name != e.name && e.sameProgram(&other) && !e.awaited(name) && e.writesAll(&other) {
			return "shares its data: " + name + " has the same image and writes there"
		}
	}
	return ""
}

// sameProgram reports whether other runs the same image. A different image is no evidence, since a
// backup tool may write to a database's volume.
func (e *entry) sameProgram(other *types.ServiceConfig) bool {
	return e.c.Image != "" && e.c.Image == other.Image || e.c.Build != nil && reflect.DeepEqual(e.c.Build, other.Build)
}

// awaited reports whether other services wait for a service to complete.
func (l *loading) awaited(name string) bool {
	for _, s := range l.project.Services {
		if s.DependsOn[name].Condition == types.ServiceConditionCompletedSuccessfully {
			return true
		}
	}
	return false
}

// writesAll reports whether other has write access to all of e's data mounts.
func (e *entry) writesAll(other *types.ServiceConfig) bool {
	return !slices.ContainsFunc(e.spec.Mounts, func(m holdfast.Mount) bool {
		return keepsData(m) && (m.Subpath != "" || swarmAction.MatchString(e.project.Volumes[m.Source].Name) || !slices.ContainsFunc(other.Volumes, func(v types.ServiceVolumeConfig) bool {
			return v.Type == m.Type && v.Source == m.Source && !v.ReadOnly
		}))
	})
}

// keepsData reports whether m is writable storage that outlives a replica.
func keepsData(m holdfast.Mount) bool {
	return !m.ReadOnly && m.Source != "" && (m.Type == "volume" || m.Type == "bind" && isData(m.Source))
}

// isData reports whether a bind mount source may be a data directory, as opposed to a file, a
// socket or a system path.
func isData(source string) bool {
	if holdfast.IsSystemPath(source) || strings.HasPrefix(source, "/etc/") {
		return false
	}
	info, err := os.Stat(source)
	return err != nil || info.IsDir()
}

// cannotShare rejects a database with several replicas on one volume, which would corrupt its data.
func (e *entry) cannotShare() {
	if !e.several() || e.databaseName() == "" || e.spec.Database != nil {
		return
	}
	i := slices.IndexFunc(e.spec.Mounts, func(m holdfast.Mount) bool { return m.Type == "volume" && m.Source != "" && !m.ReadOnly && !m.PerSlot })
	if i < 0 {
		return
	}
	key, n := at("deploy", "replicas"), e.spec.Replicas
	if e.sets("scale") {
		key = at("scale")
	}
	if s := e.spec.Scale; s != nil && s.Max > n {
		key, n = at("x-holdfast", "scale", "max"), s.Max
	}
	advice := ""
	if engine := holdfast.EngineOf(e.databaseName()); engine != "" {
		advice = "; for a primary with standbys, add x-holdfast: {database: " + string(engine) + "}"
	}
	e.bad(key, "%s cannot run %d replicas on one volume (%s): they would corrupt its data%s", e.databaseName(), n, e.spec.Mounts[i].Source, advice)
}
