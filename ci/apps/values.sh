#!/usr/bin/env bash
# Lets a real kube-apiserver store objects as protobuf, JSON, CBOR and ciphertext. Each object that quoratectl decodes must
# equal the API server's own JSON. Then restores a Deployment from a backup with the steps in docs/operations/data.md.
#   ci/apps/values.sh                  store the objects in Quorate
#   ci/apps/values.sh --etcd           store them in etcd
#   ci/apps/values.sh --samples DIR    also save some values in DIR, for node/values/tests/samples
# It takes the variables of ci/apps/undo.sh, and also runs in private namespaces. The scenario is in ci/apps/values.py.
set -euo pipefail
samples=
[ "${1:-}" != --samples ] || samples=$(realpath "${2:?name a directory for the samples}")
cd "$(dirname "$(realpath "$0")")/../.."
. ci/lib/needs.sh

need namespaces kubernetes kube-apiserver openssl pyyaml quorate quoratectl
server=$QUORATE_BIN
case ${1:-} in
  '' | --samples) ;;
  --etcd) need etcd-3.7 && server=$etcds/3.7/etcd ;;
  *) echo "usage: ci/apps/values.sh [--etcd | --samples DIR]" >&2; exit 2 ;;
esac

tmp=$(mktemp -d)
trap 'rm -rf "$tmp"' EXIT
node/deploy/certs.sh "$tmp"
timeout --foreground --signal KILL 900 "${isolated[@]}" \
  python3 -u ci/apps/values.py "$tmp" "$server" "$QUORATECTL_BIN" "$samples"
