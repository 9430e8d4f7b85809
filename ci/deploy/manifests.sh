#!/usr/bin/env bash
# Tests the files in node/deploy/ by running members with their command lines, variables, certificates and probes.
#   ci/deploy/manifests.sh             tests the systemd unit, the compose file, the static pod and the StatefulSet
#   ci/deploy/manifests.sh --release   uses the programs from a release archive. The release is built twice, and both builds must
#                            be identical. The programs must also pass ci/deploy/nss.sh, and the packages ci/deploy/packages.sh
#   QUORATE_BIN: the server, with quoratectl in the same directory (default: both are built). It must be a release build,
#   because the test measures its memory use.
# The test needs root, because it uses the files' addresses and host names in a private network namespace.
set -euo pipefail
cd "$(dirname "$(realpath "$0")")/../.."

target=${CARGO_TARGET_DIR:-target}
case $target in /*) ;; *) target=$PWD/$target ;; esac
tmp=$(mktemp -d)
trap 'rm -rf "$tmp"' EXIT

if [ "${1:-}" = --release ]; then
  if [ "${QUORATE_CI:-}" = 1 ] && ! command -v rpmbuild >/dev/null; then
    apt-get update -qq && apt-get install -y -qq --no-install-recommends rpm
  fi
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
# shellcheck disable=SC2016 # The inner shell expands these variables.
timeout --foreground --signal KILL 900 unshare --net --mount --pid --fork --kill-child --mount-proc bash -euc '
  tmp=$1 server=$2
  mount --bind "$tmp/hosts" /etc/hosts
  ip link set lo up
  for n in 1 2 3; do ip address add 10.0.0.$n/32 dev lo; done
  exec python3 ci/deploy/manifests.py "$server" "$tmp"
' - "$tmp" "$(realpath "$server")"
