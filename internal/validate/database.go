package validate

import (
	"path"
	"slices"
	"strings"
	"time"

	"filippo.io/age"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// database checks a service with x-holdfast.database.
func database(at At, s *holdfast.Spec) {
	if s.Database == nil {
		return
	}
	x := at.Key("x-holdfast", "database")
	switch engine := s.Database.Engine; engine {
	case holdfast.Postgres:
		postgresSettings(at.Key("command"), s.Process.Command)
	case holdfast.MariaDB, holdfast.MySQL:
		mysqlSettings(at.Key("command"), s.Process.Command)
	case "":
		x.bad("needs an engine: postgres, mariadb or mysql")
	default:
		x.bad("unknown engine %q: use postgres, mariadb or mysql", engine)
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
		{s.Process.StopSignal != "", at.Key("stop_signal"), "is stopped by Holdfast: remove the key"},
		{s.Health.Readiness != nil || s.Health.Liveness != nil, at.Key("x-holdfast", "health"), "is checked by Holdfast: remove the key"},
	} {
		if rule.broken {
			rule.at.bad("a replicated database %s", rule.why)
		}
	}
	databaseMounts(at, s)
	if s.Database.Backup != nil {
		databaseBackup(x.Key("backup"), s)
	}
}

func databaseBackup(at At, s *holdfast.Spec) {
	b := s.Database.Backup
	shared := func(dir string) bool {
		return slices.ContainsFunc(s.Mounts, func(m holdfast.Mount) bool {
			return m.Shared && !m.ReadOnly && strings.HasPrefix(dir+"/", m.Target+"/")
		})
	}
	switch to, err := holdfast.ParseDestination(b.To); {
	case err != nil:
		at.Key("to").bad("%v", err)
	case to.Bucket != "" && !path.IsAbs(b.Credentials):
		at.Key("to").bad("needs credentials: the name of a secret with the lines AWS_ACCESS_KEY_ID=… and AWS_SECRET_ACCESS_KEY=…")
	case to.Bucket == "" && b.Credentials != "":
		at.Key("credentials").bad("applies only to S3")
	case to.Bucket == "" && !shared(to.Path):
		at.Key("to").bad("must be on storage that all nodes share, because the primary moves: add a bind mount with target %s and x-holdfast: {shared: true}", to.Path)
	}
	if _, err := age.ParseRecipients(strings.NewReader(strings.Join(b.Recipients, "\n"))); err != nil { // its text may quote a secret key
		at.Key("recipient").bad("must be an age public key (age1…), as holdfast db key FILE prints it")
	}
	if b.Every < holdfast.Duration(time.Minute) {
		at.Key("every").bad("must be at least 1m")
	}
	between(at.Key("keep"), b.Keep, 1, MaxSnapshots)
}

func databaseMounts(at At, s *holdfast.Spec) {
	data, ok := s.DataMount()
	if !ok {
		dir := "/var/lib/mysql"
		if s.Database.Engine == holdfast.Postgres {
			dir = "/var/lib/postgresql/data"
		}
		at.Key("x-holdfast", "database").bad("needs a named volume for its data, such as volumes: [data:%s]", dir)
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

// serverOptions returns command if it runs a server with one of these names. The command of holdfast run, for one, does not.
func serverOptions(command []string, names ...string) []string {
	if len(command) > 0 && !slices.Contains(names, path.Base(command[0])) && !strings.HasPrefix(command[0], "-") {
		return nil
	}
	return command
}

const conflictingOption = "%s conflicts with replication, which Holdfast configures: remove it"

// mysqlSettings refuses server options that would defeat replication.
func mysqlSettings(at At, command []string) {
	for _, arg := range serverOptions(command, "mariadbd", "mysqld") {
		if name, _ := holdfast.MySQLOption(arg); name == "server-id" || holdfast.ConflictsWithMySQLReplication(arg) {
			at.Item(arg).bad(conflictingOption, arg)
		}
	}
}

// postgresSettings refuses server options that would defeat replication.
func postgresSettings(at At, command []string) {
	for _, arg := range serverOptions(command, "postgres") {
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
			at.Item(arg).bad(conflictingOption, arg)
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
