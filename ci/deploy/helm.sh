#!/usr/bin/env bash
# Tests the Helm chart in node/deploy/helm.
#   ci/deploy/helm.sh            checks the templates, and then follows docs/operations/helm.md on a real Kubernetes control plane
#   ci/deploy/helm.sh --runbooks follows only the recovery runbooks
#   ci/deploy/helm.sh --static   only checks the templates, which needs neither root nor a build
# Variables:
#   QUORATE_BIN          the server, with quoratectl beside it; otherwise both are built
#   HELM_VERSION         the version of Helm that micromamba installs from conda-forge
#   KUBERNETES_VERSION   the version of kube-apiserver, kube-controller-manager and kubectl
# All servers run in private namespaces, so they stop when the script does. ci/deploy/helm/kubelet.py runs the pods.
set -euo pipefail
cd "$(dirname "$(realpath "$0")")/../.."
. ci/lib/needs.sh

need helm kubernetes

tmp=$(mktemp -d)
# The mounts inside this directory disappear with their namespace.
trap 'rm -rf --one-file-system "$tmp"' EXIT
unset "${!AWS_@}" "${!ETCD@}" "${!HELM_@}" http_proxy https_proxy HTTP_PROXY HTTPS_PROXY
export KUBECONFIG=$tmp/kubeconfig KUBECACHEDIR=$tmp/cache XDG_CACHE_HOME=$tmp/cache XDG_CONFIG_HOME=$tmp/config

python3 ci/deploy/helm/templates.py "$tmp"
[ "${1:-}" != --static ] || exit 0

need root namespaces seaweedfs curl
[ -n "${QUORATE_BIN:-}" ] || QUORATE_BUILD=dev need quorate quoratectl
timeout --foreground --signal KILL 2400 "${isolated[@]}" \
  python3 ci/deploy/helm/scenario.py "$tmp" "$(realpath "$QUORATE_BIN")" "$@"
