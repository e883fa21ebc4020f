package etcd

// Record exposes the WAL record parser.
var Record = record

// WithQuota returns cfg with another limit on the database's size.
func WithQuota(cfg Config, bytes int64) Config {
	cfg.quota = bytes
	return cfg
}

// Flush writes the database file and returns how many of its bytes are in use.
func (e *Engine) Flush() int64 {
	e.server.KV().Commit()
	return e.usage().inUse
}

// Alarms counts the cluster's alarms.
func (e *Engine) Alarms() int { return len(e.server.Alarms()) }
