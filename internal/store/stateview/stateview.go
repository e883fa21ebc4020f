// Package stateview defines the restricted views of the cluster state: what the gateway, the
// session store and worker nodes may read and write.
package stateview

import (
	"encoding/json"
	"reflect"
	"slices"
	"strings"

	"github.com/holdfast/holdfast/internal/gateway/cert"
	policy "github.com/holdfast/holdfast/internal/plan/backup"
	"github.com/holdfast/holdfast/internal/store"
	"github.com/holdfast/holdfast/internal/store/remote"
	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Worker returns the part of kv that a worker node may read and write.
func Worker(kv store.KV, node string, snapshot func() *store.Snapshot) store.NodeView {
	return store.NodeView{
		KV: kv, Node: node, Snapshot: snapshot, Gateway: gatewayWrites, Redact: outline,
		SharedFile: func(name string) bool { return strings.HasPrefix(name, holdfast.GatewayFile) },
		Backup:     policy.MayReport,
	}
}

// Gateway returns the access of the gateway's process. It can read what it needs for routing and
// DNS, and only the secrets of routes and sessions. It sees no environment, command, hook or
// volume.
func Gateway(node string) remote.Access {
	return remote.Access{
		Read:   gatewayReads,
		Redact: shorten,
		Write: func(op store.Op) bool {
			_, ok := op.Record()
			return ok && (gatewayWrites(op.Key) || op.ReportOf(node))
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

// gatewayTables are the tables that the gateway may read, after shorten.
var gatewayTables = []string{
	"apps", "services", "releases", "replicas", "statuses", "drains", "occupancies", "nodes", "nodestatuses", "sealed", "keyspaces", "databases", "ingress",
}

// SessionStore is the access of the session store's process. It may write only incarnations and
// events.
var SessionStore = remote.Access{
	Read: func(key string) bool {
		return slices.Contains([]string{"services", "releases", "nodes", "nodestatuses", "keyspaces", "incarnations"}, store.TableOf(key)) ||
			store.TableOf(key) == "principals" && strings.Contains(key, "principals/node/")
	},
	Redact: shorten,
	Write: func(op store.Op) bool {
		record, ok := op.Record()
		table := store.TableOf(op.Key)
		return ok && (table == "incarnations" || table == "events" && record != nil)
	},
	NoLeases: true,
}

// gatewayWrites reports whether the gateway's process may write key, besides its own reports: sealed
// data, and the elections that decide which gateway obtains a certificate.
func gatewayWrites(key string) bool {
	switch store.TableOf(key) {
	case "sealed":
		return true
	case "leaders":
		return strings.HasPrefix(store.ElectionOf(key), cert.ElectionPrefix)
	}
	return false
}

// shorten reduces an app to its networks, and a release to the fields that clients and other
// services see. It lists the fields to keep, so that new fields are hidden by default. The digest
// is dropped too, because it would let a reader guess the environment.
func shorten(key string, value []byte) []byte {
	switch store.TableOf(key) {
	case "apps":
		return rewrite(value, func(a *holdfast.App) any {
			return &holdfast.App{Name: a.Name, Networks: a.Networks}
		})
	case "releases":
		return rewrite(value, func(r *holdfast.Release) any {
			return &holdfast.Release{App: r.App, Service: r.Service, Number: r.Number, Spec: publicSpec(&r.Spec)}
		})
	case "databases":
		return rewrite(value, withoutPassword)
	}
	return value
}

func withoutPassword(db *holdfast.Database) any {
	db.Password = ""
	return db
}

// publicSpec returns the fields of a service that clients and other services see.
func publicSpec(s *holdfast.Spec) holdfast.Spec {
	return holdfast.Spec{
		Mode: s.Mode, Replicas: s.Replicas, Scale: s.Scale, Fleet: s.Fleet, Image: s.Image, Static: s.Static, Sessions: s.Sessions, Routes: s.Routes,
		Ports: s.Ports, ClientConnections: s.ClientConnections, ProxyProtocol: s.ProxyProtocol,
		Networks: s.Networks, NetworkMode: s.NetworkMode, Hostname: s.Hostname, DNS: s.DNS, Database: s.Database,
		Health: publicHealth(s.Health),
	}
}

// publicHealth keeps only the fact that h is a Compose health check, on which DNS and virtual addresses depend. Its command may hold a password.
func publicHealth(h holdfast.Health) holdfast.Health {
	if h.Readiness == nil || len(h.Readiness.Exec) == 0 || !reflect.DeepEqual(h.Readiness, h.Liveness) {
		return holdfast.Health{}
	}
	blank := &holdfast.Probe{Exec: []string{""}}
	return holdfast.Health{Readiness: blank, Liveness: blank}
}

// outline reduces apps and releases for nodes that run no replica of them. It keeps what shorten
// keeps, the placement, update and backup settings, and the images, because any node may have to
// copy them. It also keeps the capabilities, which decide the user namespace of a service whose
// network the release shares.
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
			spec := publicSpec(s)
			spec.Name, spec.Kind, spec.KindReason, spec.Isolation = s.Name, s.Kind, s.KindReason, s.Isolation
			spec.Architectures = s.Architectures
			spec.Resources, spec.Placement, spec.Mounts, spec.DependsOn = s.Resources, s.Placement, s.Mounts, s.DependsOn
			spec.Restart, spec.Update, spec.Rollback, spec.Triggers = s.Restart, s.Update, s.Rollback, s.Triggers
			spec.Security = holdfast.Security{Privileged: s.Security.Privileged, CapAdd: s.Security.CapAdd, CapDrop: s.Security.CapDrop}
			for _, h := range s.Hooks.PreStart {
				spec.Hooks.PreStart = append(spec.Hooks.PreStart, holdfast.Hook{Image: h.Image})
			}
			return &holdfast.Release{
				App: r.App, Service: r.Service, Number: r.Number, Spec: spec, Created: r.Created, Note: r.Note, Outcome: r.Outcome,
			}
		})
	case "databases":
		return rewrite(value, withoutPassword)
	case "allocations":
		return rewrite(value, func(a *holdfast.Allocation) any {
			a.Request.Annotations = nil
			return a
		})
	}
	return value
}

// rewrite returns the part of a value that keep selects, or nil if the value cannot be decoded.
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
