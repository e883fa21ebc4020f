package compose

import (
	"fmt"
	"strings"
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Defaults for settings that a Compose file omits.
const (
	defaultStopGrace      = holdfast.Duration(10 * time.Second)
	defaultPIDs           = 4096
	defaultLogBytes       = 10 << 20
	defaultLogFiles       = 3
	defaultRestartDelay   = holdfast.Duration(100 * time.Millisecond)
	defaultRestartMax     = holdfast.Duration(30 * time.Second)
	defaultRestartWindow  = holdfast.Duration(10 * time.Second)
	defaultOneShotRetries = 3
	defaultMonitor        = holdfast.Duration(5 * time.Second)
	defaultDeadline       = holdfast.Duration(60 * time.Second)
	defaultParallelism    = 1

	defaultInterval      = holdfast.Duration(10 * time.Second)
	defaultTimeout       = holdfast.Duration(30 * time.Second)
	defaultRetries       = 3
	defaultStartPeriod   = holdfast.Duration(60 * time.Second)
	defaultStartInterval = holdfast.Duration(time.Second)

	defaultReadyInterval    = holdfast.Duration(2 * time.Second)
	defaultProbeTimeout     = holdfast.Duration(5 * time.Second)
	defaultNetStartInterval = holdfast.Duration(100 * time.Millisecond)
	defaultFileMode         = 0o444
	defaultKeyHeader        = "X-Api-Key"
	defaultMirrorPercent    = 100
	defaultForwardTimeout   = holdfast.Duration(5 * time.Second)
	defaultRatePer          = holdfast.Duration(time.Second)
	defaultCompressMin      = 1 << 10
	defaultNetwork          = "default"
	localRepository         = "holdfast.local/"
	secretDir, configDir    = "/run/secrets/", "/"
)

// defaultCompressTypes are media types whose content is worth compressing.
var defaultCompressTypes = []string{
	"text/*", "application/json", "application/javascript", "application/xml", "application/wasm", "application/manifest+json",
	"application/ld+json", "application/problem+json", "application/rss+xml", "application/atom+xml", "application/xhtml+xml",
	"image/svg+xml", "font/ttf", "font/otf",
}

// Default is one row of the table of defaults.
type Default struct {
	Key   string // of the Compose file
	Value string
	Why   string // an explanation, such as a difference from Docker
}

// Defaults are all values that Load fills in, in the order of the documentation.
var Defaults = []Default{
	{"volumes.*.x-holdfast.snapshots.keep, copies", fmt.Sprint(defaultKeep) + ", 0", ""},
	{"volumes.*.x-holdfast.replicas, size, durability", fmt.Sprintf("1, %dg, required", holdfast.DefaultVolumeSize>>30), "the top-level `x-holdfast.volumes` changes these defaults"},
	{"x-holdfast.kind", "inferred", "the reason is shown by `holdfast config --explain`"},
	{"deploy.mode", "replicated", ""},
	{"deploy.replicas, scale", "1", ""},
	{"x-holdfast.sessions.mode, env, durability", "shared, " + defaultSessionEnv + ", fsync", ""},
	{"x-holdfast.database.durability", "required", "commits wait while no standby is available"},
	{"deploy.endpoint_mode", "vip", ""},
	{
		"restart, deploy.restart_policy.condition", "any with a port, a route or a health check, else on-failure",
		"Holdfast keeps servers running, and treats any other service that exits with code 0 as completed; Docker's default is no",
	},
	{"the same, when other services wait for service_completed_successfully", "no", "it is a one-shot service, expected to exit"},
	{"the same, for a job", fmt.Sprintf("on-failure, retried %d times", defaultOneShotRetries), ""},
	{
		"deploy.restart_policy.delay", fmt.Sprintf("%s, doubled up to %s while replicas keep failing", defaultRestartDelay, defaultRestartMax),
		"applies from the second consecutive failure: the first replacement of a healthy service is immediate",
	},
	{"deploy.restart_policy.max_attempts", "unlimited", ""},
	{"deploy.restart_policy.window", short(defaultRestartWindow), "a replica that stays up this long resets the delay"},
	{
		"deploy.update_config.order", "start-first for stateless, stop-first for stateful with data, a fixed address, the node's network, or a container_name and no port or health check",
		"Docker's default is stop-first",
	},
	{"deploy.update_config.parallelism", fmt.Sprint(defaultParallelism), ""},
	{"deploy.update_config.delay", "0s", ""},
	{"deploy.update_config.monitor", short(defaultMonitor), ""},
	{"deploy.update_config.failure_action", "rollback", "Docker's default is pause"},
	{"deploy.update_config.max_failure_ratio", "0", ""},
	{"time for a new replica to become ready", short(defaultDeadline) + ", or start_period + retries × interval where that is longer", "Compose has no key for this"},
	{"deploy.rollback_config", "as update_config, all replicas at once, failure_action pause", ""},
	{"stop_signal", "the image's, else SIGTERM", ""},
	{"stop_grace_period", short(defaultStopGrace), ""},
	{"pids_limit", fmt.Sprint(defaultPIDs), "Docker has no limit"},
	{"logging", fmt.Sprintf("%d MiB × %d files for each replica", defaultLogBytes>>20, defaultLogFiles), "Docker keeps everything"},
	{"shm_size", "64 MiB", ""},
	{"security_opt: no-new-privileges", "false", "so that sudo and other set-user-ID programs work"},
	{"security_opt: apparmor", "holdfast-default", "allows what docker-default does; applies on nodes with AppArmor enabled"},
	{"healthcheck.interval", short(defaultInterval), "Docker's default is 30s"},
	{"healthcheck.timeout", short(defaultTimeout), ""},
	{"healthcheck.retries", fmt.Sprint(defaultRetries), ""},
	{"healthcheck.start_period", short(defaultStartPeriod), "Docker's default is 0s, but its first check runs after 30s. Holdfast checks from the start, so that `up` is fast. During these 30s one of the ports must also accept a connection, because a database's entrypoint first runs a temporary server that would pass the check"},
	{"healthcheck.start_interval", short(defaultStartInterval), "Docker's default is 5s"},
	{"x-holdfast.health.readiness.interval", short(defaultReadyInterval), ""},
	{"x-holdfast.health.liveness.interval", short(defaultInterval), ""},
	{"x-holdfast.health.*.timeout", short(defaultProbeTimeout) + "; exec " + short(defaultTimeout), ""},
	{"x-holdfast.health.*.retries", fmt.Sprint(defaultRetries), ""},
	{"x-holdfast.health.*.start_period", short(defaultStartPeriod), ""},
	{"x-holdfast.health.*.start_interval", short(defaultNetStartInterval) + "; exec " + short(defaultStartInterval), ""},
	{"secrets[].target, configs[].target", "/run/secrets/<source>, /<source>", ""},
	{"x-holdfast.route[].redirect.code", "308", ""},
	{"x-holdfast.route[].rate_limit.per, by", short(defaultRatePer) + ", client", ""},
	{"x-holdfast.route[].rate_limit.burst", "requests", ""},
	{"x-holdfast.auth.jwt.algorithms", "RS256, ES256, EdDSA; with a secret HS256", ""},
	{"x-holdfast.auth.jwt.header", "Authorization, as a bearer token", ""},
	{"x-holdfast.auth.api_keys.header", defaultKeyHeader, ""},
	{"x-holdfast.auth.forward.timeout", short(defaultForwardTimeout), ""},
	{"x-holdfast.route[].mirror.percent", fmt.Sprint(defaultMirrorPercent), ""},
	{"x-holdfast.route[].compress.encodings, min", "zstd, br, gzip; 1k", ""},
	{"secrets[].mode, configs[].mode", fmt.Sprintf("0%o, plus the execute bits of the source file", defaultFileMode), ""},
	{"pull_policy", "missing; never for an image with a source", ""},
	{"jobs.*.triggers.schedule[].concurrency", "forbid", ""},
	{"jobs.*.triggers.schedule[].missed_fires", "skip", ""},
}

// short formats a duration without trailing zero seconds: 1m instead of 1m0s.
func short(d holdfast.Duration) string {
	s := d.String()
	if strings.HasSuffix(s, "m0s") {
		s = s[:len(s)-2]
	}
	return s
}
