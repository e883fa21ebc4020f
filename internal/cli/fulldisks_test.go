package cli

import (
	"context"
	"strings"
	"testing"

	"github.com/holdfast/holdfast/internal/agent/config"
	"github.com/holdfast/holdfast/pkg/api"
)

func TestStatusIsRedWhileDisksAreFull(t *testing.T) {
	r := newRig(t)
	r.deployed()
	r.env.Examine = func(context.Context, config.Agent, bool) []api.Check { return nil }
	for _, tt := range []struct {
		command string
		fails   bool
		says    string
	}{
		{"safety", true, "free space"},
		{"cluster status", true, "free space"},
		{"cluster status --json", true, `"disksFull": true`},
		{"cluster alerts --fail-on critical", true, "StateDisksFull"},
		{"doctor", true, "free space"},
		{"node ls", false, "may be out of date"},
		{"volume ls", false, "may be out of date"},
	} {
		r.agent.DisksFull.Store(true)
		got := r.run(strings.Fields(tt.command)...)
		if text := got.out + got.errout; (got.code != 0) != tt.fails || !strings.Contains(text, tt.says) || !strings.Contains(text, "disks are full") {
			t.Errorf("%s with full disks: exit %d:\n%s", tt.command, got.code, text)
		}
		r.agent.DisksFull.Store(false)
		if got := r.run(strings.Fields(tt.command)...); got.code != 0 || strings.Contains(got.out+got.errout, "disks are full") {
			t.Errorf("%s with free space: exit %d:\n%s%s", tt.command, got.code, got.out, got.errout)
		}
	}
}
