#!/usr/bin/env bash
# Lets a real kube-apiserver store nodes, Deployments, Pods, Events and Secrets. The members' tables must take at most a
# third of the objects' logical size.
#   ci/apps/objects.sh [FILE]     also saves the objects in FILE, for `ci/etcd/bench.sh large --sample FILE`
# It takes the variables of ci/apps/undo.sh, and also runs in private namespaces. The scenario is in ci/apps/objects.py.
set -euo pipefail
sample=$(realpath -m "${1:-/dev/null}")
cd "$(dirname "$(realpath "$0")")/../.."
. ci/lib/needs.sh

need namespaces kubernetes openssl quorate quoratectl

tmp=$(mktemp -d)
trap 'rm -rf "$tmp"' EXIT
node/deploy/certs.sh "$tmp"
timeout --foreground --signal KILL 900 "${isolated[@]}" \
  python3 -u ci/apps/objects.py "$tmp" "$QUORATE_BIN" "$QUORATECTL_BIN" "$sample"
