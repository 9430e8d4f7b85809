#!/usr/bin/env bash
# Builds static, stripped programs, which run on any Linux with this machine's CPU architecture.
#   node/deploy/build-static.sh DIRECTORY PROGRAM...   writes each PROGRAM, such as quorate or quoratectl, to DIRECTORY
set -euo pipefail
[ $# -ge 2 ] || { echo "usage: $0 DIRECTORY PROGRAM..." >&2; exit 2; }
out=$(realpath --canonicalize-missing "$1")
shift
cd "$(dirname "$0")/../.."

triple=$(rustc -vV | sed -n 's/^host: //p')
# The variable replaces the compiler flags in .cargo/config.toml.
# node/system/build.rs keeps static programs from loading glibc's NSS plugins. ci/deploy/nss.sh checks that.
export CARGO_ENCODED_RUSTFLAGS=$'-Ctarget-feature=+crt-static\x1f--cfg=madsim'
options=(--release --locked --target "$triple" --config 'profile.release.strip="symbols"')

selection=()
for program in "$@"; do
  case $program in
    quorate) selection+=(--package quorate-node --bin quorate) ;;
    quoratectl) selection+=(--package quorate-cli --bin quoratectl) ;;
    quorate-sim)
      cargo rustc "${options[@]}" --package quorate-sim --bin quorate-sim -- \
        -Clink-args='node/deploy/static_madsim.c -Wl,--wrap=dlsym -l:libc.a'
      ;;
    *) selection+=(--package "$program" --bin "$program") ;;
  esac
done
[ ${#selection[@]} -eq 0 ] || cargo build "${options[@]}" "${selection[@]}"

for program in "$@"; do
  install -D -m 755 "${CARGO_TARGET_DIR:-target}/$triple/release/$program" "$out/$program"
done
