#!/usr/bin/env bash
# Tests the files in node/deploy/ as far as that is possible without systemd, Docker and Kubernetes.
#   ci/deploy/manifests.sh             runs members with the unit's configuration, and checks the ports of the pods' probes
#   ci/deploy/manifests.sh --release   runs ci/deploy/release.sh, which ends with this test
#   QUORATE_BIN: the server, with quoratectl in the same directory (default: both are built). It must be a release build,
#   because the test compares its memory use with that of etcd 3.7.
# The test uses the files' addresses in a private network namespace.
set -euo pipefail
cd "$(dirname "$(realpath "$0")")/../.."
. ci/lib/needs.sh

[ "${1:-}" != --release ] || exec ci/deploy/release.sh
on_missing=1
need etcd-3.7 namespaces openssl pyyaml
tmp=$(mktemp -d)
trap 'rm -rf "$tmp"' EXIT

[ -n "${QUORATE_BIN:-}" ] || need quorate quoratectl
server=$(realpath "$QUORATE_BIN")

if command -v systemd-analyze >/dev/null; then
  sed "s|/usr/local/bin/quorate|$server|" node/deploy/quorate.service >"$tmp/quorate.service"
  systemd-analyze verify "$tmp/quorate.service"
  echo "ok: systemd accepts the unit"
fi

node/deploy/certs.sh "$tmp/certs" 10.0.0.{1,2,3}

# shellcheck disable=SC2016 # The inner shell expands these variables.
timeout --foreground --signal KILL 900 "${isolated[@]}" bash -euc '
  ip link set lo up
  for n in 1 2 3; do ip address add 10.0.0.$n/32 dev lo; done
  exec python3 ci/deploy/manifests.py "$@"
' - "$server" "$etcds/3.7/etcd" "$tmp"
