package validate

import (
	"path"
	"slices"
	"strings"

	"github.com/holdfast/holdfast"
)

// database checks a service with x-holdfast.database.
func database(at At, s *holdfast.Spec) {
	if s.Database == nil {
		return
	}
	x := at.Key("x-holdfast", "database")
	switch engine := s.Database.Engine; engine {
	case holdfast.Postgres:
	case "mysql", "mariadb":
		x.cannot("%s cannot be replicated yet: remove the key to run a single server", engine)
	case "":
		x.bad("needs an engine: postgres")
	default:
		x.bad("unknown engine %q: use postgres", engine)
	}
	x.Key("durability").oneOf("durability", string(s.Database.Durability), "required", "preferred")
	for _, rule := range []struct {
		broken bool
		at     At
		why    string
	}{
		{s.Mode != holdfast.Replicated, at.Key("deploy", "mode"), "must be replicated"},
		{s.Replicas > holdfast.MaxDatabaseReplicas, at.Key("deploy", "replicas"), "has at most 5 replicas"},
		{s.Kind != holdfast.Stateful, at.Key("x-holdfast", "kind"), "is stateful"},
		{s.Scale != nil, at.Key("x-holdfast", "scale"), "cannot be autoscaled"},
		{s.Sessions != nil, at.Key("x-holdfast", "sessions"), "has no managed sessions"},
		{s.NetworkMode != "" || len(s.Networks) == 0, at.Key("network_mode"), "needs its own address on a network of the app"},
		{s.EndpointMode == "dnsrr", at.Key("deploy", "endpoint_mode"), "needs a virtual address that follows its primary: use vip"},
		{slices.ContainsFunc(s.Networks, func(a holdfast.Attachment) bool { return a.IPv4.IsValid() }), at.Key("networks"), "cannot have a fixed address"},
		{slices.ContainsFunc(s.Ports, func(p holdfast.Port) bool { return p.Mode == "host" }), at.Key("ports"), "must publish its ports in mode ingress, which follows its primary"},
		{s.Restart.Condition != "any" || s.Restart.MaxAttempts > 0, at.Key("restart"), "must always be restarted: use always, or remove the key"},
		{s.Process.StopSignal != "", at.Key("stop_signal"), "is always stopped with a fast shutdown: remove the key"},
		{s.Health.Readiness != nil || s.Health.Liveness != nil, at.Key("x-holdfast", "health"), "is checked by Holdfast: remove the key"},
	} {
		if rule.broken {
			rule.at.bad("a replicated database %s", rule.why)
		}
	}
	databaseMounts(at, s)
	databaseSettings(at.Key("command"), s.Process.Command)
}

func databaseMounts(at At, s *holdfast.Spec) {
	data, ok := s.DataMount()
	if !ok {
		at.Key("x-holdfast", "database").bad("needs a named volume for its data, such as volumes: [data:/var/lib/postgresql/data]")
		return
	}
	for _, m := range s.Mounts {
		switch item := at.Key("volumes").Item(m.Target); {
		case m == data || m.IsInitScript() && m.Type == "bind":
		case m.Type == "volume" && m.Source != "":
			item.bad("a replicated database can have only one named volume, which holds its data: %s or %s", data.Source, m.Source)
		case m.Type == "bind" && !m.ReadOnly && !m.Shared && !holdfast.IsSystemPath(m.Source):
			item.bad("%s is writable and on one node only, but a database's replicas run on several: add :ro, or use configs", m.Source)
		}
	}
}

// databaseSettings refuses server options that would defeat replication.
func databaseSettings(at At, command []string) {
	if len(command) > 0 && path.Base(command[0]) != "postgres" && !strings.HasPrefix(command[0], "-") { // such as that of holdfast run
		return
	}
	for _, arg := range command {
		name, value, _ := strings.Cut(strings.ToLower(strings.TrimPrefix(strings.TrimPrefix(arg, "--"), "-c")), "=")
		off := slices.Contains([]string{"off", "false", "no", "0"}, value)
		conflicts := arg == "-F"
		switch strings.ReplaceAll(strings.TrimSpace(name), "-", "_") {
		case "fsync", "full_page_writes", "hot_standby", "wal_log_hints", "max_wal_senders", "max_replication_slots":
			conflicts = off
		case "synchronous_commit":
			conflicts = off || value == "local" || value == "remote_write"
		case "wal_level":
			conflicts = value == "minimal"
		case "listen_addresses":
			conflicts = !slices.Contains([]string{"*", "0.0.0.0"}, strings.Trim(value, "'"))
		case "synchronous_standby_names", "primary_conninfo", "primary_slot_name", "data_directory", "recovery_min_apply_delay", "restart_after_crash":
			conflicts = true
		}
		if conflicts {
			at.Item(arg).bad("%s conflicts with replication, which Holdfast configures: remove it", arg)
		}
	}
}

// Databases checks the rules between a deployment's databases and its other services and volumes.
func Databases(at At, d *holdfast.Deployment) {
	for i := range d.Services {
		db := &d.Services[i]
		data, ok := db.DataMount()
		if db.Database == nil || !ok {
			continue
		}
		if v := d.Volumes[data.Source]; v.External || len(v.DriverOpts) > 0 {
			at.Key("volumes", data.Source).bad("cannot be external or have driver_opts: Holdfast creates it on each node of database %s", db.Name)
		}
		for j := range d.Services {
			s := &d.Services[j]
			in := at.Key(section(s), s.Name)
			if s.Name == db.Name+holdfast.ReadOnlySuffix {
				in.bad("this name is reserved for the standbys of database %s", db.Name)
			}
			if s.NetworkMode == "service:"+db.Name {
				in.Key("network_mode").bad("cannot share the network of database %s, whose primary moves: connect to it by name", db.Name)
			}
			if i != j && slices.ContainsFunc(s.Mounts, func(m holdfast.Mount) bool { return m.Type == "volume" && m.Source == data.Source }) {
				in.Key("volumes").bad("cannot mount volume %s of database %s, whose primary moves: connect to it by name", data.Source, db.Name)
			}
		}
	}
}
