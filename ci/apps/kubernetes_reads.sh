#!/usr/bin/env bash
# Measures consistent gets and lists of ConfigMaps through a real kube-apiserver, while Secrets are written all the time.
# Compares Quorate with etcd 3.7, on one member and on three. It takes up to two minutes, and needs an idle machine.
#   ci/apps/kubernetes_reads.sh
# It takes the variables of ci/apps/undo.sh, and also runs in private namespaces. The client is in ci/apps/kubernetes_reads.py.
set -euo pipefail
cd "$(dirname "$(realpath "$0")")/../.."
. ci/lib/needs.sh

need namespaces openssl kube-apiserver etcd-3.7 quorate

tmp=$(mktemp -d)
trap 'rm -rf "$tmp"' EXIT
node/deploy/certs.sh "$tmp"
timeout --foreground --signal KILL 600 "${isolated[@]}" \
  python3 -u ci/apps/kubernetes_reads.py "$tmp" "$etcds/3.7/etcd" "$QUORATE_BIN"
