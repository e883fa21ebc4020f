package store

import (
	"fmt"
	"strings"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// root is the prefix of all keys. A full key is root + kind + "/" + key.
const root = "holdfast/"

// Kinds of key.
const (
	appKind          = "apps"
	serviceKind      = "services"
	releaseKind      = "releases"
	replicaKind      = "replicas"
	statusKind       = "statuses"
	drainKind        = "drains"
	occupancyKind    = "occupancies"
	nodeKind         = "nodes"
	nodeStatusKind   = "nodestatuses"
	livenessKind     = "livenessreports"
	fileKind         = "files"
	eventKind        = "events"
	sealedKind       = "sealed"
	tokenKind        = "tokens"
	principalKind    = "principals"
	ingressKind      = "ingress"
	rotationKind     = "rotations"
	auditKind        = "audit"
	keyspaceKind     = "keyspaces"
	incarnationsKind = "incarnations"
	ownerKind        = "owners"
	bindingKind      = "bindings"
	backupKind       = "backups"
	moveKind         = "moves"
	replicatedKind   = "replicatedvolumes"
	copyKind         = "volumecopies"
	allocationKind   = "allocations"
	databaseKind     = "databases"
	healthKind       = "health"
	secretKind       = "secrets"
	webhookKind      = "webhooks"
	leaderKind       = "leaders"
	markKind         = "marks"
)

// ingressKey is the key of the only ingress record.
const ingressKey = "cluster"

// rotationKey is the key of the only rotation.
const rotationKey = "ca"

// ServiceKey returns a service's key in Snapshot.Services. With "/" appended, it is the prefix of
// the service's release keys.
func ServiceKey(app, service string) string { return app + "/" + service }

// ReleaseKey is the key of a release in Snapshot.Releases.
func ReleaseKey(app, service string, number int) string {
	return fmt.Sprintf("%s/%s/%08d", app, service, number)
}

// DrainKey is the key of a drain in Snapshot.Drains.
func DrainKey(replica, node string) string { return replica + "/" + node }

func perNodeBindingKey(volume, node string) string { return volume + "/" + node }

// BackupKey returns a backup's key in Snapshot.Backups. With an empty node, it is the prefix of all
// backups of the volume.
func BackupKey(volume, node string) string { return volume + "/" + node }

// DatabaseKey is the key of a database in Snapshot.Databases.
func DatabaseKey(app, volume string) string { return app + "/" + volume }

// AllocationKey is the key of an allocation in Snapshot.Allocations.
func AllocationKey(app, id string) string { return app + "/" + id }

// SecretKey is the key of an external secret or config in Snapshot.Secrets.
func SecretKey(name string, config bool) string {
	if config {
		return name + "/config"
	}
	return name + "/secret"
}

// SealedKey is the key of a value in Snapshot.Sealed.
func SealedKey(key, name string) string { return key + "/" + name }

// keyOf returns the kind of record and its key in that kind's table, or "" if the store does not
// hold that type. A file's key lacks its number.
func keyOf(record any) (kind, key string) {
	switch v := record.(type) {
	case *holdfast.App:
		return appKind, v.Name
	case *holdfast.Service:
		return serviceKind, ServiceKey(v.App, v.Name)
	case *holdfast.Release:
		return releaseKind, ReleaseKey(v.App, v.Service, v.Number)
	case *holdfast.Replica:
		return replicaKind, v.ID
	case *holdfast.Status:
		return statusKind, v.ID
	case *holdfast.Drain:
		return drainKind, DrainKey(v.Replica, v.Node)
	case *holdfast.Occupancy:
		return occupancyKind, v.Node
	case *holdfast.Node:
		return nodeKind, v.ID
	case *holdfast.NodeStatus:
		return nodeStatusKind, v.Node
	case *holdfast.LivenessReport:
		return livenessKind, v.Node
	case *holdfast.File:
		return fileKind, filePrefix(v.App, v.Name)
	case *holdfast.Event:
		return eventKind, v.ID
	case *holdfast.Sealed:
		return sealedKind, SealedKey(v.Key, v.Name)
	case *holdfast.Token:
		return tokenKind, v.ID
	case *holdfast.Principal:
		return principalKind, v.Identity
	case *holdfast.Ingress:
		return ingressKind, ingressKey
	case *holdfast.Rotation:
		return rotationKind, rotationKey
	case *holdfast.AuditEntry:
		return auditKind, v.ID
	case *holdfast.Keyspace:
		return keyspaceKind, ServiceKey(v.App, v.Service)
	case *holdfast.Incarnations:
		return incarnationsKind, ServiceKey(v.App, v.Service)
	case *holdfast.VolumeOwner:
		return ownerKind, v.Volume
	case *holdfast.Allocation:
		return allocationKind, AllocationKey(v.App, v.ID)
	case *holdfast.ReplicatedVolume:
		return replicatedKind, v.Volume + "/" + v.ID
	case *holdfast.VolumeCopy:
		return copyKind, v.Volume + "/" + v.ID + "/" + v.Node
	case *holdfast.Move:
		return moveKind, v.ID
	case *holdfast.VolumeBinding:
		if v.PerNode {
			return bindingKind, perNodeBindingKey(v.Volume, v.Node)
		}
		return bindingKind, v.Volume
	case *holdfast.Backup:
		return backupKind, BackupKey(v.Volume, v.Node)
	case *holdfast.Database:
		return databaseKind, DatabaseKey(v.App, v.Volume)
	case *holdfast.NodeHealth:
		return healthKind, v.Node
	case *holdfast.Secret:
		return secretKind, SecretKey(v.Name, v.Config)
	case *holdfast.Webhook:
		return webhookKind, v.Name
	case *leader:
		return leaderKind, v.Election
	case *mark:
		return markKind, v.Name
	}
	return "", ""
}

// revisionOf returns the revision of a key's last change in snap, or 0 if the key does not exist.
func revisionOf(snap *Snapshot, kind, key string) int64 {
	c, _ := tables[kind].cells(snap).Get(key)
	return c.revision
}

// TableOf returns the name of the table that an engine's key belongs to: "replicas", "drains", … or "" for none.
func TableOf(key string) string {
	rest, ok := strings.CutPrefix(key, root)
	if !ok {
		return ""
	}
	table, _, _ := strings.Cut(rest, "/")
	return table
}

// FileName returns the name of the file stored at an engine key, or "" for other keys.
func FileName(key string) string {
	parts := strings.Split(strings.TrimPrefix(key, root), "/") // kind, app, name, number
	if TableOf(key) != fileKind || len(parts) != 4 {
		return ""
	}
	return parts[2]
}

// ElectionOf returns the election whose leader is stored at an engine key, or "" for other keys.
func ElectionOf(key string) string {
	election, _ := strings.CutPrefix(key, root+leaderKind+"/")
	if election == key {
		return ""
	}
	return election
}
