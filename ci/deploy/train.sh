#!/usr/bin/env bash
# Records which code the server runs most, for the profile-guided optimisation of a release.
#   ci/deploy/train.sh FILE   builds an instrumented server, runs the benchmarks on it, and writes the profile to FILE
# The profile fits only this commit, this version of Rust and this CPU architecture.
set -euo pipefail
[ $# = 1 ] || { echo "usage: ci/deploy/train.sh FILE" >&2; exit 2; }
out=$(realpath --canonicalize-missing "$1")
cd "$(dirname "$(realpath "$0")")/../.."
. ci/lib/needs.sh

on_missing=2
need go llvm-tools quorate-load quoratectl go-load go-lifecycle
tmp=$(mktemp -d)
trap 'rm -rf "$tmp"' EXIT
QUORATE_INSTRUMENT=1 node/deploy/build-static.sh "$tmp/instrumented" quorate
# A script sets the variable, because a benchmark may clear the server's environment.
printf '#!/usr/bin/env bash\nLLVM_PROFILE_FILE=%q exec %q "$@"\n' "$tmp/%p%c.profraw" "$tmp/instrumented/quorate" >"$tmp/quorate"
chmod +x "$tmp/quorate"

# Code that does not run here is optimised for size, so include every frequent or long operation.
export BENCH_ONLY=quorate QUORATE_BIN=$tmp/quorate
ci/etcd/bench.sh production --runs 1 --seconds 4
ci/etcd/bench.sh bench --runs 1 --seconds 1 --members 3 --clients 1,64 --keys 0
ci/etcd/bench.sh lifecycle --runs 1 --keys 50000 --value-bytes 1500
mkdir -p "$(dirname "$out")"
llvm-profdata merge --output "$out" "$tmp"/*.profraw
