#!/usr/bin/env bash
# Installs the Debian package and the RPM package of a release, runs the service, upgrades it and removes it.
#   ci/deploy/packages.sh DIRECTORY   DIRECTORY holds the files that node/deploy/release.sh wrote
# Each package is installed in a temporary overlay of this machine's root file system, in private namespaces, so the
# machine is not changed. The test needs root, a Debian-like system, and the packages rpm, systemd, man-db, zsh and fish.
# With QUORATE_CI=1, it installs them. systemd itself does not run: ci/deploy/packages/systemctl takes its place.
set -euo pipefail
release=$(realpath "${1:?usage: ci/deploy/packages.sh DIRECTORY}")
cd "$(dirname "$(realpath "$0")")/../.."
. ci/lib/needs.sh

on_missing=2
need root ip rpmbuild systemd-analyze man zsh fish

tmp=$(mktemp -d)
trap 'rm -rf "$tmp"' EXIT
# The overlay shows this directory as /test.
files=$tmp/test
mkdir -p "$files"/{old,new,docs} "$tmp/programs" "$tmp/overlay"
(cd "$release" && sha256sum --check --quiet SHA256SUMS && awk '{ print $2 }' SHA256SUMS | xargs cp -t "$files/old")
cp -r --parents ci/deploy/{packages,installed.sh} ci/docs/examples.py "$files"
cp docs/getting-started.md "$files/docs"

# The upgrade is a later release of the same programs.
tar --extract --file "$files"/old/*.tar.gz --strip-components 1 --directory "$tmp/programs"
SOURCE_DATE_EPOCH=$(($(stat --format %Y "$tmp/programs/quorate") + 1)) QUORATE_PROGRAMS=$tmp/programs \
  QUORATE_PACKAGES="deb rpm" node/deploy/release.sh "$files/new" >/dev/null

for format in deb rpm; do
  # shellcheck disable=SC2016 # The inner shell expands these variables.
  timeout --foreground --signal KILL 900 unshare --net --mount --pid --ipc --fork --kill-child bash -euc '
    overlay=$1 files=$2 format=$3 root=$1/root
    ip link set lo up
    mount -t tmpfs tmpfs "$overlay"
    mkdir "$overlay"/{changes,work,root}
    mount -t overlay overlay -o "lowerdir=/,upperdir=$overlay/changes,workdir=$overlay/work" "$root"
    # The installed programs must not depend on the checkout.
    [ ! -d "$root$PWD" ] || mount -t tmpfs tmpfs "$root$PWD"
    mount -t proc proc "$root/proc"
    for directory in dev run tmp; do mount -t tmpfs tmpfs "$root/$directory"; done
    cp -a /dev/{null,zero,random,urandom,fd,stdin,stdout,stderr} "$root/dev"
    mkdir "$root/test"
    mount --bind -o ro "$files" "$root/test"
    exec env -i HOME=/tmp PATH=/usr/sbin:/usr/bin:/sbin:/bin "$(command -v chroot)" "$root" /test/ci/deploy/packages/lifecycle.sh "$format"
  ' - "$tmp/overlay" "$files" "$format"
done
