#!/usr/bin/env bash
# Replaces three etcd members by Quorate, one at a time, under a real kube-apiserver. The API server must keep accepting
# writes and lose none, a client's watch must stay open without a gap, and no watch of the API server may list again.
#   ci/migration/kubernetes.sh [VERSION...]   the versions of etcd to migrate from; the default is 3.5 3.6 3.7
# Variables:
#   QUORATE_BIN             the server to test; otherwise a release build
#   QUORATE_KUBERNETES      a directory with kube-apiserver
#   KUBERNETES_VERSION      the version that micromamba installs from conda-forge. Without either variable, this script
#                           builds the newest API server with Go, which takes about ten minutes.
#   QUORATE_ETCD_VERSIONS   a directory with prebuilt etcd programs; see ci/lib/etcd.sh
# All servers run in private namespaces, so they stop when the script does. The scenario is in ci/migration/kubernetes.py.
set -euo pipefail
cd "$(dirname "$(realpath "$0")")/../.."
. ci/lib/needs.sh

need namespaces kube-apiserver openssl quorate
[ $# -gt 0 ] || set -- 3.5 3.6 3.7

tmp=$(mktemp -d)
trap 'rm -rf "$tmp"' EXIT
for version; do
  echo "migrating from etcd $version"
  etcd=$(realpath "$(ci/lib/etcd.sh "$version" etcd)/etcd")
  directory=$(mktemp -d -p "$tmp")
  node/deploy/certs.sh "$directory"
  timeout --foreground --signal KILL 900 "${isolated[@]}" \
    python3 -u ci/migration/kubernetes.py "$directory" "$etcd" "$QUORATE_BIN"
done
