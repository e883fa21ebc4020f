package command

import (
	"path/filepath"
	"testing"
)

func TestChoose(t *testing.T) {
	for _, tt := range []struct {
		what                                       string
		socket, context, node, envSocket, envOther string
		inUse                                      string
		want                                       string // context, node; or the error
	}{
		{what: "nothing said", inUse: "local", want: "local "},
		{what: "one in use", inUse: "prod", want: "prod "},
		{what: "a socket in the environment", envSocket: "/s", inUse: "prod", want: "local "},
		{what: "both in the environment", envSocket: "/s", envOther: "test", inUse: "prod", want: "test "},
		{what: "a flag", context: "dev", envSocket: "/s", envOther: "test", inUse: "prod", want: "dev "},
		{what: "local by flag", context: "local", envOther: "test", inUse: "prod", want: "local "},
		{what: "a socket by flag", socket: "/s", envOther: "test", inUse: "prod", want: "local "},
		{what: "a node of the one in use", node: "10.0.0.1:7443", inUse: "prod", want: "prod 10.0.0.1:7443"},
		{what: "a node of nothing", node: "10.0.0.1:7443", inUse: "local", want: "--node 10.0.0.1:7443: requires a context: set one with --context, HOLDFAST_CONTEXT or holdfast context use"},
		{what: "no port", node: "10.0.0.1", inUse: "prod", want: "--node 10.0.0.1: want HOST:PORT"},
		{what: "a socket and a context", socket: "/s", context: "prod", inUse: "local", want: "--socket selects the local agent: it cannot be used with --context or --node"},
	} {
		c, err := choose(tt.socket, tt.context, tt.node, tt.envSocket, tt.envOther, tt.inUse)
		got := c.Context + " " + c.node
		if err != nil {
			got = err.Error()
		}
		if got != tt.want {
			t.Errorf("%s: %q, want %q", tt.what, got, tt.want)
		}
	}
}

func TestContextsDirectory(t *testing.T) {
	vars := map[string]string{"HOME": "home", "APPDATA": "appdata"}
	for goos, want := range map[string]string{"darwin": "home/.config/holdfast", "windows": "appdata/holdfast"} {
		cli := &CLI{Env: Env{OS: goos, Getenv: func(name string) string { return vars[name] }}}
		if got, err := cli.Contexts(); err != nil || filepath.ToSlash(got.dir) != want {
			t.Errorf("%s: got %q, %v; want %q", goos, got.dir, err, want)
		}
	}
}
