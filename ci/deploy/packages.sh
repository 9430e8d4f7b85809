#!/usr/bin/env bash
# Installs the Debian package and the RPM package of a release, runs the service, upgrades it and removes it.
#   ci/deploy/packages.sh DIRECTORY   DIRECTORY holds the files that node/deploy/release.sh wrote
# Each test runs under systemd on a new machine of ci/lib/machines.py, so the host is not changed. It needs root, FUSE, and
# the packages rpm and debootstrap. With QUORATE_CI=1, it installs them.
set -euo pipefail
release=$(realpath "${1:?usage: ci/deploy/packages.sh DIRECTORY}")
cd "$(dirname "$(realpath "$0")")/../.."
. ci/lib/needs.sh

on_missing=2
need machines rpmbuild

tmp=$(mktemp -d)
trap 'rm -rf "$tmp"' EXIT
# The machines have this directory at /run/test.
files=$tmp/test
mkdir -p "$files"/{old,new,docs} "$tmp/programs"
(cd "$release" && sha256sum --check --quiet SHA256SUMS && awk '{ print $2 }' SHA256SUMS | xargs cp -t "$files/old")
cp -r --parents ci/deploy/{packages,installed.sh} ci/docs/examples.py "$files"
cp docs/getting-started.md "$files/docs"

# The upgrade is a later release of the same programs.
tar --extract --file "$files"/old/*.tar.gz --strip-components 1 --directory "$tmp/programs"
SOURCE_DATE_EPOCH=$(($(stat --format %Y "$tmp/programs/quorate") + 1)) QUORATE_PROGRAMS=$tmp/programs \
  QUORATE_GZIP=1 QUORATE_PACKAGES="deb rpm" node/deploy/release.sh "$files/new" >/dev/null

on_machine() {
  ci/lib/machines/site.sh 900 python3 ci/deploy/packages/on_machine.py "$files" "/run/test/ci/deploy/packages/$1" "${@:2}"
}

on_machine lifecycle.sh deb
on_machine lifecycle.sh rpm
on_machine sandbox.sh
