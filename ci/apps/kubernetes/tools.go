//go:build tools

package main

// What ci/apps/kubernetes.sh builds.
import _ "k8s.io/kubernetes/cmd/kube-apiserver"
