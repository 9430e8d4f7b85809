#!/usr/bin/env bash
# Tests the files in node/deploy/ by running members with their command lines, variables, certificates and probes.
#   ci/deploy/manifests.sh             tests the systemd unit, the compose file, the static pod and the StatefulSet
#   ci/deploy/manifests.sh --release   uses the programs from a release archive. The release is built twice, and both builds must
#                            be identical. The programs must also pass ci/deploy/nss.sh, and the packages ci/deploy/packages.sh
#   QUORATE_BIN: the server, with quoratectl in the same directory (default: both are built). It must be a release build,
#   because the test measures its memory use.
# The test uses the files' addresses and host names in a private network namespace. --release needs root.
set -euo pipefail
cd "$(dirname "$(realpath "$0")")/../.."
. ci/lib/needs.sh

on_missing=1
need namespaces openssl pyyaml
tmp=$(mktemp -d)
trap 'rm -rf "$tmp"' EXIT

if [ "${1:-}" = --release ]; then
  need root rpmbuild
  export QUORATE_PACKAGES="deb rpm"
  node/deploy/release.sh "$tmp/one"
  node/deploy/release.sh "$tmp/two"
  cmp "$tmp"/one/SHA256SUMS "$tmp"/two/SHA256SUMS
  (cd "$tmp/one" && sha256sum --check --quiet SHA256SUMS)
  tar --extract --file "$tmp"/one/*.tar.gz --strip-components 1 --directory "$tmp"
  server=$tmp/quorate
  # The server must be statically linked, because its container image has no libraries.
  ! ldd "$server" 2>/dev/null | grep '=>' || { echo "the released server is not statically linked"; exit 1; }
  ci/deploy/nss.sh "$tmp"
  ci/deploy/packages.sh "$tmp/one"
else
  [ -n "${QUORATE_BIN:-}" ] || need quorate quoratectl
  server=$QUORATE_BIN
fi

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
