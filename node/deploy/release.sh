#!/usr/bin/env bash
# Builds a release archive of static, stripped programs, which run on any Linux with this machine's CPU architecture.
#   node/deploy/release.sh [DIRECTORY]  writes quorate-VERSION-linux-ARCH.tar.gz and SHA256SUMS (default: target/release-archives)
# The archive is reproducible: the same commit, toolchain and source path produce the same bytes.
set -euo pipefail
cd "$(dirname "$0")/../.."

target=${CARGO_TARGET_DIR:-target}
out=${1:-$target/release-archives}
mkdir -p "$out"
out=$(cd "$out" && pwd)

version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml | head -n 1)
case $(uname -m) in
  x86_64) arch=amd64 ;;
  aarch64) arch=arm64 ;;
  *) arch=$(uname -m) ;;
esac
triple=$(rustc -vV | sed -n 's/^host: //p')
# node/system/build.rs keeps static programs from loading glibc's NSS plugins. ci/nss.sh checks that.
cargo build --release --locked --target "$triple" --config "target.$triple.rustflags=['-Ctarget-feature=+crt-static']" \
  --config 'profile.release.strip="symbols"' -p quorate-node --bin quorate -p quorate-cli --bin quoratectl

name=quorate-$version-linux-$arch
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
mkdir "$folder/$name"
install -m 755 "$target/$triple/release/quorate" "$target/$triple/release/quoratectl" "$folder/$name/"
install -m 644 README.md LICENSE node/deploy/quorate.service node/deploy/quorate.conf "$folder/$name/"
# Keep this machine's timestamps, file owners and directory order out of the archive.
when=$(git log -1 --format=%ct 2>/dev/null || echo 0)
tar --create --directory "$folder" --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$when" "$name" |
  gzip --no-name --best >"$out/$name.tar.gz"
(cd "$out" && sha256sum -- *.tar.gz >SHA256SUMS)
echo "$out/$name.tar.gz"
