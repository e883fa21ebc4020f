package compose

import (
	"cmp"
	"strings"

	"github.com/holdfast/holdfast"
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
	}
}

// database completes the spec of a replicated database. Its replicas are ready according to their roles, not a health check.
func (e *entry) database() {
	if e.spec.Database == nil {
		return
	}
	if name := e.databaseName(); name != "" && e.spec.Database.Engine == holdfast.Postgres && !isPostgres(name) {
		e.bad(at("x-holdfast", "database"), "says postgres, but the image is %s", name)
	}
	if e.x.Readiness != nil || e.x.Liveness != nil {
		return // refused by package validate
	}
	if e.spec.Health.Readiness != nil {
		e.remark(at("healthcheck"), "has no effect: Holdfast checks a replicated database itself, also for depends_on")
	}
	e.spec.Health = holdfast.Health{Disabled: true}
}

func isPostgres(name string) bool {
	return strings.HasPrefix(name, "postg") || strings.HasPrefix(name, "pgvector") || strings.HasPrefix(name, "timescaledb")
}
