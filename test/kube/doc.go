// Package kube tests Holdfast on a real Kubernetes cluster, which lab.sh starts on this machine. It never uses the user's
// kubeconfig. Run it with make run SUITE=kube.
package kube
