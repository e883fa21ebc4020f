package server

import (
	"cmp"
	"reflect"
	"slices"
	"strings"

	"github.com/holdfast/holdfast/pkg/api"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// fieldRule returns the name of a non-zero field if only admins may set it, or "". The argument is the struct that
// contains the field.
type fieldRule func(parent any) string

// fieldRules classifies the fields of one struct type.
type fieldRules map[string]fieldRule

// open lists fields, separated by spaces, that every deployer may set. Structs below them have rules of their own.
func open(names string) fieldRules {
	rules := fieldRules{}
	for name := range strings.FieldsSeq(names) {
		rules[name] = func(any) string { return "" }
	}
	return rules
}

// admin adds a field that only admins may set; key is its name in a Compose file or on the command line.
func (r fieldRules) admin(name, key string) fieldRules {
	return r.with(name, func(any) string { return key })
}

func (r fieldRules) with(name string, rule fieldRule) fieldRules {
	r[name] = rule
	return r
}

// adminUnless is the rule of a field with some values that every deployer may set.
func adminUnless[T any](key string, harmless func(T) bool) fieldRule {
	return func(parent any) string {
		if harmless(parent.(T)) {
			return ""
		}
		return key
	}
}

func mountType(parent any) string {
	m := parent.(holdfast.Mount)
	if m.Type == "volume" || m.Type == "tmpfs" || m.Type == "image" || m.Type == "project" {
		return ""
	}
	return "a " + m.Type + " mount of " + m.Source
}

// allowList says which fields of a deployment and of an exec users other than admins may set. A field that is missing here is for
// admins only, and fails TestEveryFieldIsClassified. A field is open if no value of it gives access to the node. Names that apps
// share (hosts, ports, subnets, volumes, images, URLs, DNS servers) are open here and checked by mayDeploy.
var allowList = map[reflect.Type]fieldRules{
	reflect.TypeFor[api.ExecSpec](): open("Args Env User WorkingDir TTY Rows Cols").admin("Privileged", "--privileged"),

	reflect.TypeFor[holdfast.Deployment]():     open("Name Services Networks Volumes Files Others RemoveOrphans ForceRecreate RenewVolumes NoRecreate NoStart Grace"),
	reflect.TypeFor[holdfast.Network]():        open("Name Driver Internal Subnet External Labels Encrypted"),
	reflect.TypeFor[holdfast.Volume]():         open("Name Driver External Labels Snapshots Replication").admin("DriverOpts", "driver_opts"),
	reflect.TypeFor[holdfast.Replication]():    open("Replicas Size Durability"),
	reflect.TypeFor[holdfast.SnapshotPolicy](): open("Every Cron Timezone Keep Copies MaxPause").admin("Upload", "snapshots.upload"),
	reflect.TypeFor[holdfast.File]():           open("App Name Secret Digest Data"),

	reflect.TypeFor[holdfast.Spec](): open(`Name Kind KindReason Mode Replicas Scale Fleet Image Static PullPolicy Isolation Process Security Resources
		Architectures Mounts ImageVolumes Files Networks ExtraHosts DNS Hostname ContainerName Domainname EndpointMode Ports ClientConnections Drain
		ProxyProtocol Expose Routes Sessions Database Health Hooks DependsOn Restart Update Rollback Placement Logging Triggers OneOff
		Labels DeployLabels`).
		admin("Runtime", "runtime").         // runc and crun run without a user namespace
		admin("Annotations", "annotations"). // runtimes take instructions from them
		with("NetworkMode", adminUnless("network_mode host", func(s holdfast.Spec) bool {
			return s.NetworkMode == "none" || strings.HasPrefix(s.NetworkMode, "service:")
		})),
	reflect.TypeFor[holdfast.DatabaseSpec](): open("Engine Durability Version DataDir Backup"),
	reflect.TypeFor[holdfast.BackupSpec]():   open("To Credentials Recipients Every Keep"), // the container accesses the destination
	reflect.TypeFor[holdfast.Process](): open("Entrypoint Command Env WorkingDir User GroupAdd Umask TTY Stdin Init StopSignal StopGrace").
		with("OOMScoreAdj", adminUnless("a negative oom_score_adj", func(p holdfast.Process) bool { return p.OOMScoreAdj > 0 })),
	// Package validate admits only sysctls of the container's own namespaces.
	reflect.TypeFor[holdfast.Security](): open("CapDrop NoNewPrivileges ReadOnly Sysctls Ulimits ShmBytes").
		admin("Privileged", "privileged").admin("CapAdd", "cap_add").
		admin("Seccomp", "security_opt seccomp").admin("AppArmor", "security_opt apparmor").admin("UnmaskPaths", "security_opt systempaths").
		admin("UserNS", "userns_mode host").admin("PID", "pid host").admin("UTS", "uts host").
		admin("Devices", "devices").admin("DeviceCgroupRule", "device_cgroup_rules").
		with("IPC", adminUnless("ipc host", func(s holdfast.Security) bool { return s.IPC == "private" || s.IPC == "shareable" })).
		with("CgroupNS", adminUnless("cgroup host", func(s holdfast.Security) bool { return s.CgroupNS == "private" })),
	reflect.TypeFor[holdfast.Ulimit](): open("Soft Hard").
		with("Name", adminUnless("ulimits rtprio or nice", func(u holdfast.Ulimit) bool { return u.Name != "rtprio" && u.Name != "nice" })),
	reflect.TypeFor[holdfast.Device](): open("Source Target Permissions"), // nested in an admin-only field
	reflect.TypeFor[holdfast.Blkio]():  open("Path What Rate"),            // likewise
	reflect.TypeFor[holdfast.Resources](): open(`CPUs CPUShares CPUSet CPUPeriodMicros CPUQuotaMicros MemoryBytes MemorySwapBytes MemoryLowBytes
		PIDs BlkioWeight ReservedCPUs ReservedMemBytes`).
		admin("OOMKillDisable", "oom_kill_disable").admin("BlkioRates", "devices in blkio_config"),
	reflect.TypeFor[holdfast.Mount](): open("Source Target ReadOnly PerSlot NoCopy Subpath SizeBytes FileMode UID GID Exec").with("Type", mountType).
		admin("Propagation", "bind.propagation").admin("Recursive", "bind.recursive").admin("WriteBelow", "bind.recursive").
		admin("CreateHost", "bind.create_host_path").admin("Shared", "shared storage"),
	// The kernel forwards a port of mode host even if a program of the node, such as sshd, listens on it.
	reflect.TypeFor[holdfast.Port](): open("Name Target Published First Last PerReplica HostIP Protocol AppProtocol").
		with("Mode", adminUnless("a port of mode host", func(p holdfast.Port) bool { return p.Mode == "ingress" })),
	reflect.TypeFor[holdfast.Hook](): open("Image Command User WorkingDir Env PerReplica").admin("Privileged", "a privileged hook"),

	reflect.TypeFor[holdfast.Hooks]():      open("PreStart PostStart PreStop"),
	reflect.TypeFor[holdfast.FileMount]():  open("Name Digest Secret Target UID GID Mode Archive External"),
	reflect.TypeFor[holdfast.Attachment](): open("Network Aliases IPv4 Priority"),
	reflect.TypeFor[holdfast.DNS]():        open("Servers Search Options"),
	reflect.TypeFor[holdfast.Health]():     open("Readiness Liveness Disabled"),
	reflect.TypeFor[holdfast.Probe]():      open("HTTP TCP Exec Interval Timeout Retries StartPeriod StartInterval"),
	reflect.TypeFor[holdfast.HTTPProbe]():  open("Port Path Host"),
	reflect.TypeFor[holdfast.Dependency](): open("Service Condition Restart Optional"),
	reflect.TypeFor[holdfast.Restart]():    open("Condition Delay MaxDelay MaxAttempts Window"),
	reflect.TypeFor[holdfast.Update]():     open("Order Parallelism Delay Monitor FailureAction MaxFailureRatio Deadline Canary"),
	reflect.TypeFor[holdfast.Canary]():     open("Percent Header Cookie"),
	reflect.TypeFor[holdfast.Placement]():  open("Constraints Spread MaxPerNode Binpack"),
	reflect.TypeFor[holdfast.Logging]():    open("Driver MaxBytes MaxFiles"),
	reflect.TypeFor[holdfast.Trigger]():    open("Cron Timezone Concurrency MissedFires"),
	reflect.TypeFor[holdfast.OneOff]():     open("Of Hold Remove"),
	reflect.TypeFor[holdfast.Static]():     open("Index Cache Fallback NotFound Precompressed"),
	reflect.TypeFor[holdfast.SiteCache]():  open("Glob MaxAge Immutable"),

	reflect.TypeFor[holdfast.Scale]():         open("Min Max Signals Limit Use Window Burst Down Idle Hold UpRate DownRate Tolerance Schedules Webhook"),
	reflect.TypeFor[holdfast.Fleet]():         open("Size SDK Labels Capacity Counters Lists JoinTimeout IdleTimeout HealthTimeout"),
	reflect.TypeFor[holdfast.FleetSize]():     open("Buffer Min Max"),
	reflect.TypeFor[holdfast.Counter]():       open("Count Capacity"),
	reflect.TypeFor[holdfast.Signal]():        open("Kind Target URL Query"),
	reflect.TypeFor[holdfast.ScaleSchedule](): open("Cron Timezone For Min Max"),
	reflect.TypeFor[holdfast.Sessions]():      open("Mode Env Keyspace Store MaxBytes MaxKeys MaxKey MaxValue InMemory StaleOK By TTL HandOver Resume"),
	reflect.TypeFor[holdfast.SessionName]():   open("Cookie Generate Header Query Segment Claim Client Flow Token"),
	reflect.TypeFor[holdfast.DatagramToken](): open("At Bytes"),

	reflect.TypeFor[holdfast.Route](): open(`Host PathPrefix Exact Regexp Methods Headers Query Port Strip Rewrite Redirect RequestHeaders
		ResponseHeaders Allow Deny RateLimit BasicAuth Auth CORS MaxBodyBytes Timeout Retries Compress ErrorPages Maintenance TLS Mirror AccessLog`),
	reflect.TypeFor[holdfast.RouteCondition](): open("Name Value Regexp"),
	reflect.TypeFor[holdfast.PathRewrite]():    open("Prefix Regexp To"),
	reflect.TypeFor[holdfast.Redirect]():       open("Code Scheme Host Port Path"),
	reflect.TypeFor[holdfast.HeaderEdits]():    open("Remove Set Add"),
	reflect.TypeFor[holdfast.RateLimit]():      open("Requests Per Burst By Header"),
	reflect.TypeFor[holdfast.BasicAuth]():      open("Realm Users"),
	reflect.TypeFor[holdfast.Auth]():           open("JWT APIKeys Forward"),
	reflect.TypeFor[holdfast.JWTAuth]():        open("Issuer Audience Algorithms Leeway URL Service Port Discover KeySet Secret Header Cookie Query Claims"),
	reflect.TypeFor[holdfast.ClaimHeader]():    open("Claim Header"),
	reflect.TypeFor[holdfast.APIKeyAuth]():     open("Keys Header"),
	reflect.TypeFor[holdfast.ForwardAuth]():    open("URL Service Port Path Headers Timeout"),
	reflect.TypeFor[holdfast.CORS]():           open("Origins Methods Headers Expose Credentials MaxAge"),
	reflect.TypeFor[holdfast.RouteRetries]():   open("Attempts Percent"),
	reflect.TypeFor[holdfast.Compress]():       open("Encodings MinBytes Types"),
	reflect.TypeFor[holdfast.ErrorPage]():      open("Status Page"),
	reflect.TypeFor[holdfast.Maintenance]():    open("Page Allow RetryAfter"),
	reflect.TypeFor[holdfast.TLS]():            open("From Cert Key HSTS"),
	reflect.TypeFor[holdfast.FileRef]():        open("Name Digest"),
	reflect.TypeFor[holdfast.Mirror]():         open("Service Port Percent"),
	reflect.TypeFor[holdfast.AccessLog]():      open("Off Sample"),
}

// adminSetting names the first setting in v that only admins may make, or returns "".
func adminSetting(v any) string { return adminValue(reflect.ValueOf(v)) }

func adminValue(v reflect.Value) string {
	switch v.Kind() {
	case reflect.Pointer:
		return adminValue(v.Elem())
	case reflect.Slice, reflect.Map:
		if v.Type() == reflect.TypeFor[[]byte]() {
			return ""
		}
		for _, item := range v.Seq2() {
			if what := adminValue(item); what != "" {
				return what
			}
		}
	case reflect.Struct:
		for _, f := range wireFields(v.Type()) {
			value := v.FieldByIndex(f.Index)
			if k := value.Kind(); value.IsZero() || (k == reflect.Slice || k == reflect.Map) && value.Len() == 0 {
				continue
			}
			rule, known := allowList[v.Type()][f.Name]
			if !known {
				return v.Type().Name() + "." + f.Name
			}
			if what := cmp.Or(rule(v.Interface()), adminValue(value)); what != "" {
				return what
			}
		}
	}
	return ""
}

// wireFields returns the fields of a struct type that a client can set.
func wireFields(t reflect.Type) []reflect.StructField {
	return slices.DeleteFunc(reflect.VisibleFields(t), func(f reflect.StructField) bool { return !f.IsExported() || f.Tag.Get("json") == "-" })
}
