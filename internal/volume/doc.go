// Package volume manages this node's volumes: directories or mounts that outlive the replicas that
// use them.
//
//	<dir>/<name>/volume.json      metadata; synced before first use
//	<dir>/<name>/_data            the data, or the mount point of a volume with driver options
//	<dir>/<name>/users/<id>       one empty file per replica that uses the volume
//	<dir>/<name>/database/state   a database manager's records, and diverged logs
//	<dir>/.subpaths/<id>/…        subpath mounts for replica <id>
//	<dir>/.snapshots/<name>/<id>  snapshot.json and _data; snapshots outlive the volume
//	<dir>/.incoming/<name>/…      file content of a volume that moves here
//	<dir>/.replicated/<name>      the mount point of a replicated volume, to which its _data links
//	<dir>/.copies/<name>.<id>     a copy of a replicated volume; see package block
//	<dir>/.new-…, .gone-…         partly created or removed; deleted by Clear
//
// Creating, removing and populating a volume each take effect with one rename. After a crash a
// volume is either complete or absent, and either populated or empty.
//
// May import package holdfast, sys/durable, sys/openat and libraries.
package volume
