package compose

import (
	"cmp"
	"encoding/json"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/holdfast/holdfast/internal/validate"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

func (e *entry) security() {
	c, s := &e.c, &e.spec.Security
	s.Privileged, s.ReadOnly = c.Privileged, c.ReadOnly
	s.CapAdd, s.CapDrop = e.capabilities("cap_add", c.CapAdd), e.capabilities("cap_drop", c.CapDrop)
	s.UserNS = c.UserNSMode
	s.PID = c.Pid
	s.IPC = c.Ipc
	s.UTS = c.Uts
	s.CgroupNS = c.Cgroup
	if c.OomKillDisable {
		e.remark(at("oom_kill_disable"), "has no effect on nodes with cgroup v2")
	}
	s.Sysctls = nonEmpty(c.Sysctls)
	s.Ulimits = e.ulimits()
	s.Devices = e.devices()
	s.DeviceCgroupRule = c.DeviceCgroupRules
	s.ShmBytes = int64(c.ShmSize)
	for i, opt := range c.SecurityOpt {
		e.securityOpt(at("security_opt", i), opt)
	}
}

// capabilities checks the names and normalizes them as Docker does: upper case, without CAP_.
func (e *entry) capabilities(key string, names []string) []string {
	var out []string
	for i, name := range names {
		out = append(out, validate.Capability(e.rules(key, i), name))
	}
	slices.Sort(out)
	return slices.Compact(out)
}

func (e *entry) ulimits() []holdfast.Ulimit {
	var out []holdfast.Ulimit
	for _, name := range sortedKeys(e.c.Ulimits) {
		u := e.c.Ulimits[name]
		if u == nil {
			continue
		}
		limit := holdfast.Ulimit{Name: name, Soft: int64(u.Soft), Hard: int64(u.Hard)}
		if u.Single != 0 || !e.sets("ulimits", name, "soft") && !e.sets("ulimits", name, "hard") {
			limit.Soft, limit.Hard = int64(u.Single), int64(u.Single)
		}
		out = append(out, limit)
	}
	return out
}

func (e *entry) devices() []holdfast.Device {
	var out []holdfast.Device
	for _, d := range e.c.Devices {
		out = append(out, holdfast.Device{Source: d.Source, Target: cmp.Or(d.Target, d.Source), Permissions: cmp.Or(d.Permissions, "rwm")})
	}
	return out
}

// securityOpt reads one item of security_opt, with = or : between name and value.
func (e *entry) securityOpt(where []any, opt string) {
	name, value, ok := strings.Cut(opt, "=")
	if !ok {
		name, value, ok = strings.Cut(opt, ":")
	}
	s := &e.spec.Security
	switch {
	case name == "no-new-privileges" && (!ok || value == "true" || value == "false"):
		s.NoNewPrivileges = value != "false"
	case name == "seccomp" && value == "unconfined":
		s.Seccomp = value
	case name == "seccomp" && (value == "default" || value == "builtin"):
	case name == "seccomp" && ok:
		s.Seccomp = e.seccompProfile(where, opt, value)
	case opt == "systempaths=unconfined" || opt == "systempaths:unconfined":
		s.UnmaskPaths = true
	case name == "apparmor" && (value == "docker-default" || value == "holdfast-default"): // use the default profile, which is equivalent
	case name == "apparmor" && value != "":
		s.AppArmor = value
	case name == "label" && !slices.Contains([]string{"disable", "type:spc_t", "type:container_runtime_t", "type:unconfined_t"}, value):
		e.report(holdfast.ErrUnsupported, where, opt, "containers get no SELinux label, so this one would not confine it: use apparmor=<profile>, or remove it")
	case name == "label":
		e.remark(where, "containers never get an SELinux label")
	default:
		e.badItem(where, opt, "unknown option %q: use no-new-privileges, seccomp=unconfined|<file>, apparmor=unconfined|<profile> or "+
			"systempaths=unconfined", opt)
	}
}

// seccompProfile reads a profile's JSON from a file.
func (e *entry) seccompProfile(where []any, opt, name string) string {
	if !filepath.IsAbs(name) {
		name = filepath.Join(e.dir, name)
	}
	data, err := os.ReadFile(name)
	if err != nil {
		e.badItem(where, opt, "%s", missing("seccomp profile", name, err))
		return ""
	}
	var profile struct {
		DefaultAction string `json:"defaultAction"`
	}
	if err := json.Unmarshal(data, &profile); err != nil || profile.DefaultAction == "" {
		e.badItem(where, opt, "seccomp profile %s is invalid: it must be JSON with a defaultAction", displayName(name))
		return ""
	}
	return string(data)
}

// addr parses an IP address, or returns the zero one.
func addr(text string) netip.Addr {
	a, _ := netip.ParseAddr(text)
	return a
}
