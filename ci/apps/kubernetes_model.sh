#!/usr/bin/env bash
# Checks three members against Kubernetes' model of a store, k8s.io/apiserver/pkg/storage/testing/correctness. The calls go
# through the API server's etcd3 storage, with and without its cache. The tests are in ci/apps/kubernetes/model.
#   ci/apps/kubernetes_model.sh           check Quorate: QUORATE_BIN, or a release build
#   ci/apps/kubernetes_model.sh --etcd    check etcd, to find out whether a failure also occurs without Quorate
# All servers run in private namespaces, so they stop when the script does.
set -euo pipefail
cd "$(dirname "$(realpath "$0")")/../.."
. ci/lib/needs.sh

case ${1:-} in
  '')
    need quorate
    server=$QUORATE_BIN
    ;;
  --etcd)
    need etcd-3.7
    server=$etcds/3.7/etcd
    ;;
  *)
    echo "usage: ci/apps/kubernetes_model.sh [--etcd]" >&2
    exit 2
    ;;
esac
need namespaces openssl kubernetes-model

tmp=$(mktemp -d)
trap 'rm -rf "$tmp"' EXIT
node/deploy/certs.sh "$tmp"
timeout --foreground --signal KILL 900 "${isolated[@]}" \
  python3 -u ci/apps/kubernetes_model.py "$tmp" "$server" "$target/kubernetes/model.test"
