// Package stateview defines the restricted views of the cluster state: what the gateway, the session store and
// worker nodes may read and write.
package stateview

import (
	"encoding/json"
	"slices"
	"strings"

	"github.com/holdfast/holdfast"
	"github.com/holdfast/holdfast/internal/gateway/cert"
	policy "github.com/holdfast/holdfast/internal/plan/backup"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/store/remote"
)

// Worker returns the part of kv that a worker node may read and write.
func Worker(kv store.KV, node string, snapshot func() *store.Snapshot) store.NodeView {
	return store.NodeView{
		KV: kv, Node: node, Snapshot: snapshot, Gateway: gatewayWrites, Shorten: outline,
		SharedFile: func(name string) bool { return strings.HasPrefix(name, holdfast.GatewayFile) },
		Backup:     policy.Credible,
	}
}

// Gateway is what the gateway's process may see and do: what it routes, resolves and serves by, with the secrets of routes and
// sessions and no others. Nothing of a process shows: no environment, command, hook or volume.
func Gateway(node string) remote.Access {
	return remote.Access{
		Read:    gatewayReads,
		Shorten: shorten,
		Write: func(op store.Op) bool {
			_, ok := op.Record()
			return ok && gatewayWrites(op.Key) && (store.TableOf(op.Key) != "drains" || op.DrainOf(node))
		},
	}
}

func gatewayReads(key string) bool {
	switch table := store.TableOf(key); table {
	case "files":
		return strings.HasPrefix(store.FileName(key), holdfast.GatewayFile)
	case "leaders":
		return gatewayWrites(key)
	default:
		return slices.Contains(gatewayTables, table)
	}
}

// gatewayTables are those that show whole, but for what shorten takes.
var gatewayTables = []string{
	"apps", "services", "releases", "replicas", "statuses", "drains", "nodes", "standings", "sealed", "spaces",
}

// SessionStore is what the session store's process may see and do: who has which key space in memory is its affair.
var SessionStore = remote.Access{
	Read: func(key string) bool {
		return slices.Contains([]string{"services", "releases", "nodes", "standings", "spaces", "seats"}, store.TableOf(key))
	},
	Shorten: shorten,
	Write: func(op store.Op) bool {
		noun, ok := op.Record()
		table := store.TableOf(op.Key)
		return ok && (table == "seats" || table == "events" && noun != nil)
	},
	NoLeases: true,
}

// gatewayWrites are the keys that the gateway's process may write: its confirmations, what it seals, and the offices by
// which gateways take turns at certificates.
func gatewayWrites(key string) bool {
	switch store.TableOf(key) {
	case "drains", "sealed":
		return true
	case "leaders":
		return strings.HasPrefix(store.OfficeOf(key), cert.Office)
	}
	return false
}

// shorten leaves of an app its networks, and of a release what clients and other services meet. It names what stays, so that a new
// field does not show by itself; the digest goes too, by which an environment could be guessed.
func shorten(key string, value []byte) []byte {
	switch store.TableOf(key) {
	case "apps":
		return rewrite(value, func(a *holdfast.App) any {
			return &holdfast.App{Name: a.Name, Networks: a.Networks}
		})
	case "releases":
		return rewrite(value, func(r *holdfast.Release) any {
			return &holdfast.Release{App: r.App, Service: r.Service, Number: r.Number, Spec: facing(&r.Spec)}
		})
	}
	return value
}

// facing is what of a service clients and other services meet.
func facing(s *holdfast.Spec) holdfast.Spec {
	return holdfast.Spec{
		Mode: s.Mode, Replicas: s.Replicas, Scale: s.Scale, Image: s.Image, Static: s.Static, Sessions: s.Sessions, Routes: s.Routes,
		Ports: s.Ports, ClientConnections: s.ClientConnections, ProxyProtocol: s.ProxyProtocol,
		Networks: s.Networks, NetworkMode: s.NetworkMode, Hostname: s.Hostname, DNS: s.DNS,
	}
}

// outline leaves, for nodes that have no replica of an app, what shorten does and by what it is placed, updated and backed up, and
// which images it needs: of those that no registry has each node keeps a copy.
func outline(key string, value []byte) []byte {
	switch store.TableOf(key) {
	case "apps":
		return rewrite(value, func(a *holdfast.App) any {
			for name, v := range a.Volumes {
				v.DriverOpts = nil
				a.Volumes[name] = v
			}
			return a
		})
	case "releases":
		return rewrite(value, func(r *holdfast.Release) any {
			s := &r.Spec
			spec := facing(s)
			spec.Name, spec.Kind, spec.KindReason, spec.Isolation = s.Name, s.Kind, s.KindReason, s.Isolation
			spec.Resources, spec.Placement, spec.Mounts, spec.DependsOn = s.Resources, s.Placement, s.Mounts, s.DependsOn
			spec.Restart, spec.Update, spec.Rollback, spec.Triggers = s.Restart, s.Update, s.Rollback, s.Triggers
			for _, h := range s.Hooks.PreStart {
				spec.Hooks.PreStart = append(spec.Hooks.PreStart, holdfast.Hook{Image: h.Image})
			}
			return &holdfast.Release{
				App: r.App, Service: r.Service, Number: r.Number, Spec: spec, Created: r.Created, Note: r.Note, Outcome: r.Outcome,
			}
		})
	}
	return value
}

// rewrite returns what keep leaves of a value; nothing of one that cannot be read.
func rewrite[T any](value []byte, keep func(*T) any) []byte {
	var v T
	if json.Unmarshal(value, &v) != nil {
		return nil
	}
	out, err := json.Marshal(keep(&v))
	if err != nil {
		return nil
	}
	return out
}
