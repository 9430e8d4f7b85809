#!/usr/bin/env bash
# Deletes ConfigMaps through a real kube-apiserver, finds the revisions in the members' audit logs, and undoes them. The
# objects must return while the API server keeps running, and a client's watch must deliver each of them.
# Then deletes a namespace under a real kube-controller-manager, and follows the runbook in docs/operations/undo.md.
# Finally runs `quoratectl restore`. The running control plane must notice it, and route a Service to a new pod afterwards.
#   ci/apps/undo.sh
# Variables:
#   QUORATE_BIN, QUORATECTL_BIN   the programs to test; otherwise release builds
#   QUORATE_KUBERNETES            a directory with the programs of Kubernetes; otherwise micromamba installs them
#   KUBERNETES_VERSION            the version that micromamba installs from conda-forge. Without either variable, this
#                                 script builds the newest servers with Go, which takes about 15 minutes.
# All servers run in private namespaces, so they stop when the script does. The scenario is in ci/apps/undo.py.
set -euo pipefail
cd "$(dirname "$(realpath "$0")")/../.."
. ci/lib/needs.sh

need namespaces kubernetes kube-apiserver kube-controller-manager openssl quorate quoratectl

tmp=$(mktemp -d)
trap 'rm -rf "$tmp"' EXIT
node/deploy/certs.sh "$tmp"
timeout --foreground --signal KILL 1500 "${isolated[@]}" python3 -u ci/apps/undo.py "$tmp" "$QUORATE_BIN" "$QUORATECTL_BIN"
