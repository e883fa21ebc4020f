package validate

import (
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// isolation refuses the settings of a virtual machine that need the node's kernel.
func isolation(at At, s *holdfast.Spec) {
	key := at.Key("x-holdfast", "isolation")
	key.oneOf("isolation", s.Isolation, holdfast.IsolationContainer, holdfast.IsolationVM)
	if s.Isolation != holdfast.IsolationVM {
		return
	}
	if s.Static != nil {
		key.bad("a static site has no process to isolate: remove it")
	}
	if s.Fleet != nil && s.Fleet.SDK != "" {
		at.Key("x-holdfast", "fleet", "sdk").notInVM("use the Agones SDK")
	}
	for i, hook := range s.Hooks.PreStart {
		if hook.Privileged {
			at.Key("pre_start", i, "privileged").notInVM("have privileges on the node")
		}
	}
	c := &s.Security
	for _, rule := range []struct {
		key    string
		set    bool
		cannot string
	}{
		{"network_mode", s.NetworkMode == "host", "use the node's network"},
		{"network_mode", strings.HasPrefix(s.NetworkMode, "service:"), "share another service's network"},
		{"pid", c.PID == "host", "see the node's processes"},
		{"ipc", c.IPC == "host", "share the node's IPC namespace"},
		{"uts", c.UTS == "host", "share the node's UTS namespace"},
		{"cgroup", c.CgroupNS == "host", "share the node's cgroup namespace"},
		{"userns_mode", c.UserNS == "host", "share the node's user namespace"},
		{"privileged", c.Privileged, "have privileges on the node"},
		{"devices", len(c.Devices) > 0, "use the node's devices"},
		{"device_cgroup_rules", len(c.DeviceCgroupRule) > 0, "use the node's devices"},
		{"runtime", s.Runtime != "", "use another runtime"},
		{"security_opt", c.AppArmor != "" && c.AppArmor != "unconfined", "use an AppArmor profile of the node"},
		{"oom_kill_disable", s.Resources.OOMKillDisable, "disable the OOM killer"},
	} {
		if rule.set {
			at.Key(rule.key).notInVM(rule.cannot)
		}
	}
}

// vmBind refuses a bind mount that a file system shared between two kernels cannot provide.
func vmBind(at At, m holdfast.Mount) {
	source := path.Clean(m.Source)
	switch {
	case source == "/":
		at.notInVM("mount /, which includes the node's /proc, /sys and /dev")
	case slices.ContainsFunc([]string{"/proc/", "/sys/", "/dev/"}, func(dir string) bool { return strings.HasPrefix(source+"/", dir) }):
		at.notInVM(fmt.Sprintf("mount %s, which belongs to the node's kernel", source))
	case path.Ext(source) == ".sock":
		at.notInVM("connect to the node's socket " + source)
	case m.Propagation != "" && !strings.HasSuffix(m.Propagation, "private"):
		at.Key("bind", "propagation").notInVM("use mount propagation " + m.Propagation)
	}
}

func (at At) notInVM(action string) {
	at.cannot("a virtual machine cannot %s: remove it, or set x-holdfast.isolation to container", action)
}
