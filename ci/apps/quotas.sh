#!/usr/bin/env bash
# Lets a loop create large custom objects through a real kube-apiserver, until a prefix quota refuses them. Other resources
# must still be written, and kubectl must be able to delete the objects, although all of them have a finalizer.
#   ci/apps/quotas.sh
# It takes the variables of ci/apps/undo.sh, and also runs in private namespaces. The scenario is in ci/apps/quotas.py.
set -euo pipefail
cd "$(dirname "$(realpath "$0")")/../.."
. ci/lib/needs.sh

need namespaces kubernetes kube-apiserver openssl quorate quoratectl

tmp=$(mktemp -d)
trap 'rm -rf "$tmp"' EXIT
node/deploy/certs.sh "$tmp"
timeout --foreground --signal KILL 900 "${isolated[@]}" python3 -u ci/apps/quotas.py "$tmp" "$QUORATE_BIN" "$QUORATECTL_BIN"
