//go:build tools

package main

// The programs that ci/lib/needs.sh builds.
import (
	_ "k8s.io/kubernetes/cmd/kube-apiserver"
	_ "k8s.io/kubernetes/cmd/kube-controller-manager"
)
