#!/usr/bin/env bash
# Tests the files in node/deploy/ by running members with their command lines, variables, certificates and probes.
#   ci/deploy/manifests.sh             tests the systemd unit, the compose file, the static pod and the StatefulSet
#   ci/deploy/manifests.sh --release   runs ci/deploy/release.sh, which ends with this test
#   QUORATE_BIN: the server, with quoratectl in the same directory (default: both are built). It must be a release build,
#   because the test measures its memory use.
# The test uses the files' addresses and host names in a private network namespace.
set -euo pipefail
cd "$(dirname "$(realpath "$0")")/../.."
. ci/lib/needs.sh

[ "${1:-}" != --release ] || exec ci/deploy/release.sh
on_missing=1
need namespaces openssl pyyaml
tmp=$(mktemp -d)
trap 'rm -rf "$tmp"' EXIT

[ -n "${QUORATE_BIN:-}" ] || need quorate quoratectl
server=$QUORATE_BIN

if command -v systemd-analyze >/dev/null; then
  sed "s|/usr/local/bin/quorate|$(realpath "$server")|" node/deploy/quorate.service >"$tmp/quorate.service"
  systemd-analyze verify "$tmp/quorate.service"
  echo "ok: systemd accepts the unit"
fi

names=(a b c)
pods=(quorate-{0,1,2}.quorate.quorate.svc)
{
  echo "127.0.0.1 localhost"
  for n in 0 1 2; do echo "10.0.0.$((n + 1)) ${names[n]} ${pods[n]}"; done
} >"$tmp/hosts"
node/deploy/certs.sh "$tmp/certs" "${names[@]}" "${pods[@]}" 10.0.0.{1,2,3}

# shellcheck disable=SC2016 # The inner shell expands these variables.
timeout --foreground --signal KILL 900 "${isolated[@]}" bash -euc '
  tmp=$1 server=$2
  mount --bind "$tmp/hosts" /etc/hosts
  ip link set lo up
  for n in 1 2 3; do ip address add 10.0.0.$n/32 dev lo; done
  exec python3 ci/deploy/manifests.py "$server" "$tmp"
' - "$tmp" "$(realpath "$server")"
