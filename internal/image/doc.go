// Package image is a node's image store: a content-addressed OCI store on disk, filled by pulls,
// imports and pushes. Each image's layers are flattened into one read-only root file system that
// the container runtime mounts.
//
// The store is crash-safe. A blob is written to a temporary file, verified against its digest,
// synced and renamed. Only then is it added to the index, which is replaced atomically. After a
// crash at any point the store opens, contains everything that was acknowledged, and exposes no
// partial content.
//
// image/rootfs flattens layers, and image/erofs and image/plain write the result. image/build
// builds images in the CLI process.
//
// May import those packages, package holdfast, sys/durable, sys/filelock, sys/pause and libraries.
package image
