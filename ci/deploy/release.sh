#!/usr/bin/env bash
# Builds a release twice, and checks that both are identical. Then it tests the packages and the static programs.
#   ci/deploy/release.sh --dynamic   packs ordinary or prebuilt programs to save the static build, and tests the packages
set -euo pipefail
cd "$(dirname "$(realpath "$0")")/../.."
. ci/lib/needs.sh

[[ $* =~ ^(--dynamic)?$ ]] || { echo "usage: ci/deploy/release.sh [--dynamic]" >&2; exit 2; }
on_missing=2
need machines rpmbuild
tmp=$(mktemp -d)
trap 'rm -rf "$tmp"' EXIT

programs=
if [ "${1:-}" = --dynamic ]; then
  need quorate quoratectl quorate-sim
  programs=$tmp
  install --strip "$QUORATE_BIN" "$QUORATECTL_BIN" "$SIM_BIN" "$programs"
else
  need etcd-3.7 # The last test needs it, so fail before the long builds.
  ci/deploy/train.sh "$tmp/quorate.profdata"
  export QUORATE_PROFILE=$tmp/quorate.profdata
fi
for copy in one two; do
  QUORATE_PROGRAMS=$programs QUORATE_PACKAGES="deb rpm" node/deploy/release.sh "$tmp/$copy"
done
cmp "$tmp"/{one,two}/SHA256SUMS
ci/deploy/packages.sh "$tmp/one"
[ "${1:-}" != --dynamic ] || exit 0

tar --extract --file "$tmp"/one/*.tar.gz --strip-components 1 --directory "$tmp"
# The server must be statically linked, because its container image has no libraries.
! ldd "$tmp/quorate" 2>/dev/null | grep '=>' || { echo "the released server is not statically linked"; exit 1; }
"$tmp/quorate-sim" search --seeds 0..4 --scheduler madsim --strict --out "$tmp/sim-results"
ci/deploy/nss.sh "$tmp"
QUORATE_BIN=$tmp/quorate ci/deploy/manifests.sh
