#!/usr/bin/env bash
# Tests the files in node/deploy/ as far as that is possible without systemd, Docker and Kubernetes.
#   ci/deploy/manifests.sh             runs members with the unit's configuration, and checks the ports of the pods' probes
#   ci/deploy/manifests.sh --release   runs ci/deploy/release.sh, which ends with this test
#   QUORATE_BIN: the server, with quoratectl in the same directory (default: both are built). It must be a release build,
#   because the test measures its memory use.
# The test uses the files' addresses in a private network namespace.
set -euo pipefail
cd "$(dirname "$(realpath "$0")")/../.."
. ci/lib/needs.sh

[ "${1:-}" != --release ] || exec ci/deploy/release.sh
on_missing=1
need namespaces openssl pyyaml
tmp=$(mktemp -d)
trap 'rm -rf "$tmp"' EXIT

[ -n "${QUORATE_BIN:-}" ] || need quorate quoratectl
# After large writes, Linux may cache a file in large folios, and count a whole folio as resident once the process touches
# it. Copy the server page by page, so that the result does not depend on the program that wrote the file.
server=$tmp/quorate
dd if="$QUORATE_BIN" of="$server" bs=4096 status=none
chmod +x "$server"
ln --symbolic "$(dirname "$(realpath "$QUORATE_BIN")")/quoratectl" "$tmp/"

if command -v systemd-analyze >/dev/null; then
  sed "s|/usr/local/bin/quorate|$(realpath "$server")|" node/deploy/quorate.service >"$tmp/quorate.service"
  systemd-analyze verify "$tmp/quorate.service"
  echo "ok: systemd accepts the unit"
fi

node/deploy/certs.sh "$tmp/certs" 10.0.0.{1,2,3}

# shellcheck disable=SC2016 # The inner shell expands these variables.
timeout --foreground --signal KILL 900 "${isolated[@]}" bash -euc '
  tmp=$1 server=$2
  ip link set lo up
  for n in 1 2 3; do ip address add 10.0.0.$n/32 dev lo; done
  exec python3 ci/deploy/manifests.py "$server" "$tmp"
' - "$tmp" "$(realpath "$server")"
