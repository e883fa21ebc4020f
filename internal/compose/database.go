package compose

import (
	"cmp"
	"slices"
	"time"

	"github.com/holdfast/holdfast/internal/validate"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// readDatabase reads x-holdfast.database, which is an engine or a mapping.
func (e *entry) readDatabase(r *reader) *holdfast.DatabaseSpec {
	v, ok := r.get("database")
	if !ok {
		return nil
	}
	if engine, short := v.(string); short {
		v = map[string]any{"engine": engine}
	}
	o := e.read(r.at("database"), v)
	defer o.done()
	return &holdfast.DatabaseSpec{
		Engine:     holdfast.DatabaseEngine(o.text("engine")),
		Durability: cmp.Or(holdfast.DatabaseDurability(o.text("durability")), holdfast.DurabilityRequired),
		Backup:     e.readBackup(o),
	}
}

// readBackup reads x-holdfast.database.backup. Credentials is the name of a secret until entry.database resolves it.
func (e *entry) readBackup(r *reader) *holdfast.BackupSpec {
	o := r.section("backup")
	if o == nil {
		return nil
	}
	defer o.done()
	b := &holdfast.BackupSpec{To: o.text("to"), Credentials: o.text("credentials"), Every: o.duration("every", holdfast.Duration(24*time.Hour), false)}
	b.Keep = o.numberOr("keep", 1, validate.MaxSnapshots, defaultKeep)
	if _, several := o.m["recipient"].([]any); several {
		b.Recipients = o.texts("recipient")
	} else if one := o.text("recipient"); one != "" {
		b.Recipients = []string{one}
	}
	return b
}

// backupCredentials replaces the name of the backup's secret with its path in the container.
func (e *entry) backupCredentials(b *holdfast.BackupSpec) {
	if b == nil || b.Credentials == "" {
		return
	}
	i := slices.IndexFunc(e.spec.Files, func(f holdfast.FileMount) bool { return f.Secret && f.Name == b.Credentials })
	if i < 0 {
		e.bad(at("x-holdfast", "database", "backup", "credentials"), "must be the name of one of the service's secrets")
		b.Credentials = "/" // report it once
		return
	}
	b.Credentials = e.spec.Files[i].Target
}

// database completes the spec of a replicated database. Its replicas are ready according to their roles, not a health check.
func (e *entry) database() {
	if e.spec.Database == nil {
		return
	}
	e.backupCredentials(e.spec.Database.Backup)
	// Package validate reports unknown engines.
	if name, engine := e.databaseName(), e.spec.Database.Engine; name != "" && engine != "" && holdfast.EngineOf(string(engine)) == engine && holdfast.EngineOf(name) != engine {
		e.bad(at("x-holdfast", "database"), "says %s, but the image is %s", engine, name)
	}
	if e.x.Readiness != nil || e.x.Liveness != nil {
		return // refused by package validate
	}
	if e.spec.Health.Readiness != nil {
		e.remark(at("healthcheck"), "has no effect: Holdfast checks a replicated database itself, also for depends_on")
	}
	e.spec.Health = holdfast.Health{Disabled: true}
}
