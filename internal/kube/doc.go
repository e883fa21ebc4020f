// Package kube runs apps on Kubernetes. So far it exports them as manifests.
//
// kube/render is the pure translation from an app to objects. This package gathers its input: the project's files, and the
// configuration of the images.
//
// It may import package holdfast, internal/compose, internal/image and libraries.
package kube
