package compose

import (
	"strings"
	"sync"
)

// State is the level of support for a key.
type State string

// States of a key.
const (
	Honoured State = "honoured" // behaves as the Compose Specification says
	Noted    State = "noted"    // accepted with a note, but has no effect
	Refused  State = "refused"  // an error that names the key, its file and line
)

// Key is one row in the table of Compose Specification keys. A path ending in .* covers a mapping
// and its user-defined names. A noted or refused key covers everything below it.
type Key struct {
	Path  string // as compose-go's schema.AttributePaths writes it
	State State
	Note  string // differences from Compose or, for a refused key, the reason and a remedy
	// unless is a no-op value, for which the key is neither noted nor refused.
	unless any
}

// Keys is the table of all keys, in the order of the documentation.
var Keys = sync.OnceValue(func() []Key {
	var out []Key
	add := func(prefix string, keys []Key) {
		for _, k := range keys {
			k.Path = prefix + k.Path
			out = append(out, k)
		}
	}
	add("", topKeys)
	add("services.*.", serviceKeys)
	add("services.*.", workloadKeys)
	add("services.*.", containerKeys)
	add("services.*.pre_start.[].", hookKeys)
	add("jobs.*.", jobKeys)
	add("jobs.*.", workloadKeys)
	add("jobs.*.", containerKeys)
	add("networks.*.", networkKeys)
	add("volumes.*.", volumeKeys)
	add("secrets.*.", secretKeys)
	add("configs.*.", configKeys)
	return out
})

var topKeys = []Key{
	{Path: "name", State: Honoured},
	{Path: "version", State: Noted, Note: "obsolete: Compose itself ignores it"},
	{Path: "include", State: Honoured, Note: "local files only; remote files are refused"},
	{Path: "include.[].path", State: Honoured},
	{Path: "include.[].project_directory", State: Honoured},
	{Path: "include.[].env_file", State: Honoured},
	{Path: "services.*", State: Honoured},
	{Path: "jobs.*", State: Honoured},
	{Path: "networks.*", State: Honoured},
	{Path: "volumes.*", State: Honoured},
	{Path: "secrets.*", State: Honoured},
	{Path: "configs.*", State: Honoured},
	{Path: "models", State: Refused, Note: "Holdfast has no model runner: run the model's server as a service"},
}

var serviceKeys = []Key{
	{Path: "profiles", State: Honoured},
	{Path: "extends", State: Honoured},
	{Path: "extends.service", State: Honoured},
	{Path: "extends.file", State: Honoured, Note: "local files only; remote files are refused"},
	{Path: "scale", State: Honoured},
	{Path: "restart", State: Honoured, Note: "no, always, on-failure[:attempts], unless-stopped (as always)"},
	{Path: "container_name", State: Honoured, Note: "a DNS name for the single replica; refused with multiple replicas"},
	{Path: "links", State: Honoured, Note: "waits for the service; an alias is visible to all services on its networks"},
	{Path: "external_links", State: Refused, Note: "containers outside the app cannot be resolved by name: share a network with external: true"},
	{Path: "attach", State: Noted, Note: "`up` does not attach to output: read it with `holdfast logs`", unless: true},
	{Path: "develop", State: Honoured, Note: "by `holdfast watch`"},
	{Path: "develop.watch", State: Honoured},
	{Path: "develop.watch.[].path", State: Honoured},
	{Path: "develop.watch.[].action", State: Honoured, Note: "sync+restart rebuilds the service, because files copied into a replica are lost when it is replaced"},
	{Path: "develop.watch.[].target", State: Honoured},
	{Path: "develop.watch.[].include", State: Honoured},
	{Path: "develop.watch.[].ignore", State: Honoured},
	{Path: "develop.watch.[].initial_sync", State: Honoured},
	{Path: "develop.watch.[].exec", State: Honoured},
	{Path: "develop.watch.[].exec.command", State: Honoured},
	{Path: "develop.watch.[].exec.user", State: Honoured},
	{Path: "develop.watch.[].exec.privileged", State: Honoured},
	{Path: "develop.watch.[].exec.working_dir", State: Honoured},
	{Path: "develop.watch.[].exec.environment.*", State: Honoured},
	{Path: "provider", State: Refused, Note: "Docker provider plugins are not run: define the service directly"},
	{Path: "pre_start", State: Honoured},
	{Path: "post_start", State: Honoured},
	{Path: "post_start.[].command", State: Honoured},
	{Path: "post_start.[].user", State: Honoured},
	{Path: "post_start.[].privileged", State: Honoured},
	{Path: "post_start.[].working_dir", State: Honoured},
	{Path: "post_start.[].environment.*", State: Honoured},
	{Path: "pre_stop", State: Honoured, Note: "runs after the gateways have drained the replica"},
	{Path: "pre_stop.[].command", State: Honoured},
	{Path: "pre_stop.[].user", State: Honoured},
	{Path: "pre_stop.[].privileged", State: Honoured},
	{Path: "pre_stop.[].working_dir", State: Honoured},
	{Path: "pre_stop.[].environment.*", State: Honoured},
	{Path: "deploy", State: Honoured},
	{Path: "deploy.mode", State: Honoured, Note: "replicated, global; for the -job modes use the top-level jobs"},
	{Path: "deploy.replicas", State: Honoured, Note: "0 to 10000"},
	{Path: "deploy.endpoint_mode", State: Honoured},
	{Path: "deploy.labels.*", State: Honoured, Note: labelsNote},
	{Path: "deploy.placement", State: Honoured},
	{Path: "deploy.placement.constraints", State: Honoured, Note: "node.id, node.hostname, node.role, node.platform.os, node.platform.arch, node.labels.* or engine.labels.*, with == and !=; only hints in a single-node cluster"},
	{Path: "deploy.placement.preferences", State: Honoured},
	{Path: "deploy.placement.preferences.[].spread", State: Honoured, Note: "node.labels.*, engine.labels.*, node.id or node.hostname"},
	{Path: "deploy.placement.max_replicas_per_node", State: Honoured},
	{Path: "deploy.resources", State: Honoured},
	{Path: "deploy.resources.limits", State: Honoured},
	{Path: "deploy.resources.limits.cpus", State: Honoured},
	{Path: "deploy.resources.limits.memory", State: Honoured},
	{Path: "deploy.resources.limits.pids", State: Honoured},
	{Path: "deploy.resources.reservations", State: Honoured, Note: "only hints in a single-node cluster"},
	{Path: "deploy.resources.reservations.cpus", State: Honoured},
	{Path: "deploy.resources.reservations.memory", State: Honoured},
	{Path: "deploy.resources.reservations.devices", State: Refused, Note: noGPUs},
	{Path: "deploy.resources.reservations.generic_resources", State: Refused, Note: "nodes have no such resources: use placement.constraints with node labels"},
	{Path: "deploy.restart_policy", State: Honoured, Note: "takes precedence over restart"},
	{Path: "deploy.restart_policy.condition", State: Honoured},
	{Path: "deploy.restart_policy.delay", State: Honoured, Note: "the initial backoff; it applies from the second consecutive failure, and then doubles"},
	{Path: "deploy.restart_policy.max_attempts", State: Honoured},
	{Path: "deploy.restart_policy.window", State: Honoured},
	{Path: "deploy.update_config", State: Honoured},
	{Path: "deploy.update_config.parallelism", State: Honoured, Note: "0 is all at once"},
	{Path: "deploy.update_config.delay", State: Honoured},
	{Path: "deploy.update_config.failure_action", State: Honoured},
	{Path: "deploy.update_config.monitor", State: Honoured},
	{Path: "deploy.update_config.max_failure_ratio", State: Honoured},
	{Path: "deploy.update_config.order", State: Honoured, Note: "start-first is refused for databases with data, fixed addresses and the node's network"},
	{Path: "deploy.rollback_config", State: Honoured},
	{Path: "deploy.rollback_config.parallelism", State: Honoured},
	{Path: "deploy.rollback_config.delay", State: Honoured},
	{Path: "deploy.rollback_config.failure_action", State: Honoured, Note: "pause, continue"},
	{Path: "deploy.rollback_config.monitor", State: Honoured},
	{Path: "deploy.rollback_config.max_failure_ratio", State: Honoured},
	{Path: "deploy.rollback_config.order", State: Honoured},
}

const noGPUs = "this version does not allocate GPUs: map /dev/dri with devices; for an NVIDIA GPU, also mount the driver libraries as volumes"

// hookKeys are those of an init container. It runs with the service's own settings.
var hookKeys = []Key{
	{Path: "image", State: Honoured},
	{Path: "command", State: Honoured, Note: "is run as it is, without the image's entrypoint"},
	{Path: "entrypoint", State: Honoured, Note: "is prepended to command"},
	{Path: "user", State: Honoured},
	{Path: "privileged", State: Honoured},
	{Path: "working_dir", State: Honoured},
	{Path: "environment.*", State: Honoured},
	{Path: "env_file", State: Honoured},
	{Path: "env_file.[].path", State: Honoured},
	{Path: "env_file.[].format", State: Honoured},
	{Path: "env_file.[].required", State: Honoured},
	{Path: "per_replica", State: Honoured},
	{Path: "*", State: Refused, Note: "a hook runs with the service's own settings: set it on the service"},
}

var jobKeys = []Key{
	{Path: "profiles", State: Honoured},
	{Path: "triggers", State: Honoured},
	{Path: "triggers.manual", State: Honoured, Note: "false is refused: a job can always be run manually"},
	{Path: "triggers.schedule", State: Honoured},
	{Path: "triggers.schedule.[].cron", State: Honoured, Note: "five fields, or @hourly, @daily, @weekly, @monthly, @yearly, @every <duration>"},
	{Path: "triggers.schedule.[].timezone", State: Honoured},
	{Path: "triggers.schedule.[].concurrency", State: Honoured},
	{Path: "triggers.schedule.[].missed_fires", State: Honoured},
}

const noIPv6 = "containers have only IPv4 addresses in this version"

var networkKeys = []Key{
	{Path: "name", State: Honoured},
	{Path: "driver", State: Honoured, Note: "bridge and overlay, which both create a routed network; other drivers are refused"},
	{Path: "driver_opts.*", State: Honoured, Note: "encrypted uses WireGuard between nodes; bridge names and MTU are noted; options that restrict traffic, and unknown ones, are refused"},
	{Path: "ipam", State: Honoured},
	{Path: "ipam.driver", State: Honoured, Note: "default only"},
	{Path: "ipam.config", State: Honoured},
	{Path: "ipam.config.[].subnet", State: Honoured, Note: "one IPv4 subnet; IPv6 subnets are noted"},
	{Path: "ipam.config.[].gateway", State: Noted, Note: "every container's default gateway is 169.254.1.1, so this address is not reserved"},
	{Path: "ipam.config.[].ip_range", State: Noted, Note: "addresses are allocated from the whole subnet, except for the fixed addresses of services"},
	{Path: "ipam.config.[].aux_addresses", State: Refused, Note: "addresses cannot be reserved: use a smaller subnet"},
	{Path: "ipam.options", State: Refused, Note: "there are no IPAM drivers: remove it"},
	{Path: "external", State: Honoured},
	{Path: "external.name", State: Honoured, Note: "the deprecated form of name"},
	{Path: "internal", State: Honoured},
	{Path: "enable_ipv4", State: Refused, Note: "IPv4 cannot be disabled", unless: true},
	{Path: "enable_ipv6", State: Noted, Note: noIPv6, unless: false},
	{Path: "attachable", State: Noted, Note: "only apps can attach to networks"},
	{Path: "labels", State: Noted, Note: "these labels are ignored"},
}

var volumeKeys = []Key{
	{Path: "name", State: Honoured, Note: "with {{.Task.Slot}}, each replica has its own volume"},
	{Path: "driver", State: Honoured, Note: "local only"},
	{Path: "driver_opts.*", State: Honoured, Note: "type, o, device"},
	{Path: "external", State: Honoured},
	{Path: "external.name", State: Honoured, Note: "the deprecated form of name"},
	{Path: "labels.*", State: Honoured},
}

var secretKeys = []Key{
	{Path: "name", State: Honoured, Note: "names an external secret; any other is not visible outside the app"},
	{Path: "file", State: Honoured, Note: "at most 500 KiB; read when the file is loaded"},
	{Path: "environment", State: Honoured},
	{Path: "external", State: Honoured, Note: "create it with holdfast secret create"},
	{Path: "external.name", State: Honoured, Note: "the deprecated form of name"},
	{Path: "labels", State: Noted, Note: "these labels are ignored"},
	{Path: "driver", State: Refused, Note: "there are no secret drivers: use file, environment or external"},
	{Path: "driver_opts", State: Refused, Note: "there are no secret drivers: use file, environment or external"},
	{Path: "template_driver", State: Refused, Note: "templates are not rendered: render the content before you deploy"},
}

var configKeys = []Key{
	{Path: "name", State: Honoured, Note: "names an external config; any other is not visible outside the app"},
	{Path: "file", State: Honoured, Note: "at most 1 MiB; read when the file is loaded"},
	{Path: "content", State: Honoured},
	{Path: "environment", State: Honoured},
	{Path: "external", State: Honoured, Note: "create it with holdfast secret create --config"},
	{Path: "external.name", State: Honoured, Note: "the deprecated form of name"},
	{Path: "labels", State: Noted, Note: "these labels are ignored"},
	{Path: "template_driver", State: Refused, Note: "templates are not rendered: render the content before you deploy"},
}

// row is a node in the tree form of the key table.
type row struct {
	key  *Key
	next map[string]*row
}

var keyTree = sync.OnceValue(func() *row {
	root := &row{next: map[string]*row{}}
	for _, k := range Keys() {
		r := root
		free := false
		path := k.Path
		if rest, ok := strings.CutSuffix(path, ".*"); ok && rest != "services.*.pre_start.[]" {
			path, free = rest, true
		}
		for part := range strings.SplitSeq(path, ".") {
			if r.next[part] == nil {
				r.next[part] = &row{next: map[string]*row{}}
			}
			r = r.next[part]
		}
		r.key = &k
		if free && r.next["*"] == nil {
			r.next["*"] = &row{key: &k, next: map[string]*row{}}
		}
	}
	return root
})

// child returns the row for a key or list item below r.
func (r *row) child(part string) *row {
	if next, ok := r.next[part]; ok {
		return next
	}
	if isIndex(part) && r.next["[]"] != nil {
		return r.next["[]"]
	}
	return r.next["*"]
}

// free reports whether the names below r are user-defined.
func (r *row) free() bool {
	named := r.next["*"]
	return named != nil && (named.key == nil || named.key.State == Honoured)
}
