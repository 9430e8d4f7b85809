#!/usr/bin/env bash
# Prints the directory that holds a real etcd and its tools, which the tests compare Quorate with.
#   ci/lib/etcd.sh                 etcd, etcdctl and etcdutl 3.5, or the directory in QUORATE_ETCD if that is set
#   ci/lib/etcd.sh 3.6             all programs of this version: 3.4, 3.5, 3.6 or 3.7
#   ci/lib/etcd.sh 3.7 etcd        only the named programs
# 3.4 is unpacked from Debian's packages, and has no etcdutl. The others are built with Go, from the modules that
# ci/etcd/3.x/go.mod names. QUORATE_ETCD_VERSIONS names a directory that already has subdirectories 3.4 to 3.7.
set -euo pipefail
cd "$(dirname "$(realpath "$0")")/../.."
. ci/lib/needs.sh

fail() {
  echo "ci/lib/etcd.sh: $*" >&2
  exit 1
}

if [ $# -eq 0 ] && [ -n "${QUORATE_ETCD:-}" ]; then
  echo "$QUORATE_ETCD"
  exit
fi
version=${1:-3.5}
programs=("${@:2}")
case $version in
  3.4) [ ${#programs[@]} -gt 0 ] || programs=(etcd etcdctl) ;;
  3.[567]) [ ${#programs[@]} -gt 0 ] || programs=(etcd etcdctl etcdutl) ;;
  *) fail "the version must be 3.4, 3.5, 3.6 or 3.7, not $version" ;;
esac
if [ -n "${QUORATE_ETCD_VERSIONS:-}" ]; then
  echo "$QUORATE_ETCD_VERSIONS/$version"
  exit
fi
place=$etcds/$version
mkdir -p "$place"

# unpack PROGRAM PACKAGE. The package is not installed, because that needs root and would start a service.
unpack() {
  local found debs=$place/$2
  [ ! -x "$place/$1" ] || return 0
  command -v apt-get >/dev/null || fail "etcd 3.4 comes from Debian's packages, and there is no apt-get"
  rm -rf "$debs" && mkdir "$debs"
  (cd "$debs" && { apt-get download "$2" || { apt_get update && apt-get download "$2"; }; })
  found=$(dpkg-deb --field "$debs"/*.deb Version)
  [[ $found == 3.4.* ]] || fail "this system's $2 is version $found; Debian 12 and Ubuntu 24.04 have 3.4"
  dpkg-deb -x "$debs"/*.deb "$debs"
  mv "$debs/usr/bin/$1" "$place/$1"
  rm -r "$debs"
}

# build PROGRAM PACKAGE
build() {
  command -v go >/dev/null || fail "etcd $version is built with Go, which is not installed"
  from_go "ci/etcd/$version" build -o "$place/$1" "$2"
}

for program in "${programs[@]}"; do
  case $version/$program in
    3.4/etcd) unpack etcd etcd-server ;;
    3.4/etcdctl) unpack etcdctl etcd-client ;;
    3.7/etcd) build etcd . ;;
    3.[56]/etcd) build etcd go.etcd.io/etcd/server/v3 ;;
    3.[567]/etcdctl | 3.[567]/etcdutl) build "$program" "go.etcd.io/etcd/$program/v3" ;;
    *) fail "etcd $version has no program $program" ;;
  esac
done >&2
echo "$place"
