// Package volume keeps this node's volumes: directories (or mounts) that outlive the replicas that use them.
//
//	<dir>/<name>/volume.json   what it is; on disk before anyone uses it
//	<dir>/<name>/_data         what replicas see; or the mount point of a volume with driver options
//	<dir>/<name>/users/<id>    one empty file per replica that uses it
//	<dir>/.subpaths/<id>/…     mounts of paths inside volumes, for replica <id>
//	<dir>/.snapshots/<name>/<id>  its snapshots: snapshot.json and _data; they outlive it
//	<dir>/.new-…, .gone-…      half made, half removed; Clear clears them away
//
// A volume appears and disappears by one rename, and its first content counts from one rename on, so a crash at any
// moment leaves it whole or not there, and filled or empty.
// May import the root package, durable, openat and libraries.
package volume
