#!/usr/bin/env bash
# Provides the needs of one job of ci/jobs.toml, and then runs its command. ci/run calls this script.
#   ci/lib/job.sh SECONDS SIZE COMMAND [NEED...]
set -euo pipefail
. ci/lib/needs.sh

# These variables would override the compiler flags in .cargo/config.toml.
unset RUSTFLAGS CARGO_ENCODED_RUSTFLAGS

# seeds COUNT: prints a range of COUNT seeds. Each day has a new range.
seeds() { echo "$((day * $1))..$(((day + 1) * $1))"; }

# tests FILTER [CARGO-FLAG...]: runs the tests whose name contains FILTER, including ignored ones. It fails if there are
# none. It selects the whole workspace, so that all jobs share one build.
tests() {
  [ $# -gt 1 ] || set -- "$1" --tests
  cargo test --workspace --locked --profile optimised "${@:2}" -- --include-ignored --test-threads "$(nproc)" "$1" |
    awk '{ print; fflush() } /^test result:/ { ran += $4 + $6 } END { if (!ran) print "no test ran"; exit !ran }'
}

# ignored_for PATTERN: prints the flags that exclude each test whose reason for #[ignore] contains the pattern.
ignored_for() {
  grep -rhE -A 3 --include '*.rs' --exclude-dir target "#\[.*ignore = \".*($1)" cli core jepsen node sim |
    sed -nE 's/^ *(async )?fn (\w+).*/--skip=\2/p'
}

need "${@:4}"
export -f seeds tests ignored_for
export target etcds size=$2 day=$QUORATE_DAY
command=(bash -euo pipefail -c "$3")
# The kernel may share the CPU equally among sessions, whatever the priority of their processes, and test servers start their
# own. A background job therefore gets a session with the lowest priority. Without root, the kernel may refuse that priority.
if [ -n "${QUORATE_BACKGROUND:-}" ]; then
  command=(setsid --wait nice -n 19 sh -c '(echo 19 >/proc/self/autogroup) 2>/dev/null; exec "$@"' sh "${command[@]}")
fi
exec ci/lib/limit.py "$1" "${command[@]}"
