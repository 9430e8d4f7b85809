#!/usr/bin/env bash
# Runs the members that the files in node/deploy/ describe, with their own command lines, variables, certificates and probes.
#   ci/deploy.sh             systemd unit, compose file, static pod, StatefulSet
#   ci/deploy.sh --release   the same with the programs of a release archive, which is built twice and must be the same.
#                            They must also pass ci/nss.sh
#   QUORATE_BIN=path: the server, a release build since its memory is measured, with quoratectl beside it; otherwise both are
#   built in release
# Addresses and names are those of the files, in a network of the test's own, so it needs root.
set -euo pipefail
cd "$(dirname "$0")/.."

target=${CARGO_TARGET_DIR:-target}
case $target in /*) ;; *) target=$PWD/$target ;; esac
tmp=$(mktemp -d)
trap 'rm -rf "$tmp"' EXIT

if [ "${1:-}" = --release ]; then
  node/deploy/release.sh "$tmp/one"
  node/deploy/release.sh "$tmp/two"
  cmp "$tmp"/one/SHA256SUMS "$tmp"/two/SHA256SUMS
  (cd "$tmp/one" && sha256sum --check --quiet SHA256SUMS)
  tar --extract --file "$tmp"/one/*.tar.gz --strip-components 1 --directory "$tmp"
  server=$tmp/quorate
  # Static: it runs in an image that has nothing else.
  ! ldd "$server" 2>/dev/null | grep '=>' || { echo "the release needs libraries"; exit 1; }
  ci/nss.sh "$tmp"
else
  [ -n "${QUORATE_BIN:-}" ] || cargo build --release --locked --bin quorate --bin quoratectl
  server=${QUORATE_BIN:-$target/release/quorate}
fi

python=$target/deploy-python
PYTHONPATH=$python python3 -c 'import yaml' 2>/dev/null ||
  python3 -m pip install --quiet --disable-pip-version-check --root-user-action ignore --target "$python" pyyaml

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

export PYTHONPATH=$python
unshare --net --mount --pid --fork --kill-child --mount-proc bash -euc '
  tmp=$1 server=$2
  mount --bind "$tmp/hosts" /etc/hosts
  ip link set lo up
  for n in 1 2 3; do ip address add 10.0.0.$n/32 dev lo; done
  exec python3 ci/deploy.py "$server" "$tmp"
' - "$tmp" "$(realpath "$server")"
