#!/usr/bin/env bash
# Builds static, stripped programs, which run on any Linux with this machine's CPU architecture.
#   node/deploy/build-static.sh DIRECTORY PROGRAM...   writes each PROGRAM, such as quorate or quoratectl, to DIRECTORY
set -euo pipefail
[ $# -ge 2 ] || { echo "usage: $0 DIRECTORY PROGRAM..." >&2; exit 2; }
out=$(realpath --canonicalize-missing "$1")
shift
cd "$(dirname "$0")/../.."

selection=()
for program in "$@"; do
  case $program in
    quorate) package=quorate-node ;;
    quoratectl) package=quorate-cli ;;
    *) package=$program ;;
  esac
  selection+=(--package "$package" --bin "$program")
done

triple=$(rustc -vV | sed -n 's/^host: //p')
# The variable replaces all other compiler flags, including `--cfg madsim`. madsim looks up functions in the shared C
# library, which a static program does not have.
# node/system/build.rs keeps static programs from loading glibc's NSS plugins. ci/nss.sh checks that.
CARGO_ENCODED_RUSTFLAGS=-Ctarget-feature=+crt-static \
  cargo build --release --locked --target "$triple" --config 'profile.release.strip="symbols"' "${selection[@]}"

for program in "$@"; do
  install -D -m 755 "${CARGO_TARGET_DIR:-target}/$triple/release/$program" "$out/$program"
done
