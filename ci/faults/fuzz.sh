#!/bin/sh
# Fuzzes all targets, or the named one: ci/faults/fuzz.sh [--debug] [seconds per target (default 60)] [target]
# --debug builds unoptimised targets, which compile faster but try fewer inputs.
#
# The script needs a C++ compiler, but not cargo-fuzz or nightly Rust. It uses no sanitizer, because our code is safe
# Rust. If an input fails, the script keeps it and prints the command that reproduces the failure.
set -eu
cd "$(dirname "$(realpath "$0")")/../../fuzz"
profile=release directory=release
if [ "${1:-}" = --debug ]; then profile=dev directory=debug && shift; fi
seconds=${1:-60}
targets=${2:-"wal records peer command member snapshot etcd etcd_peer certificate"}
host=$(rustc -vV | sed -n 's/^host: //p')
# These are the flags that cargo-fuzz uses, except for those that need nightly Rust.
export RUSTFLAGS="--cfg fuzzing -Cpasses=sancov-module -Cllvm-args=-sanitizer-coverage-level=4 \
-Cllvm-args=-sanitizer-coverage-inline-8bit-counters -Cllvm-args=-sanitizer-coverage-pc-table \
-Cllvm-args=-sanitizer-coverage-trace-compares -Ccodegen-units=1"
cargo build --profile "$profile" --target "$host" --bins
built=${CARGO_TARGET_DIR:-target}/$host/$directory
for target in $targets; do
    # New inputs go to a scratch corpus. Copy the useful ones to corpus/ manually.
    mkdir -p "artifacts/$target" "scratch/$target"
    echo "== $target, $seconds s"
    if ! "$built/$target" -max_total_time="$seconds" -timeout=10 -rss_limit_mb=2048 -max_len=65536 \
        -print_final_stats=1 -artifact_prefix="artifacts/$target/" "scratch/$target" "corpus/$target"; then
        tests="all fuzz_corpus::$target"
        [ "$target" != etcd_peer ] || tests=fuzz_corpus
        # shellcheck disable=SC2012 # libFuzzer names its files after hashes, so they are safe to parse.
        failing=$(ls -t "artifacts/$target" | head -n 1)
        if [ -z "$failing" ]; then
            echo "FAILED: $built/$target exited with an error, but saved no failing input" >&2
            exit 1
        fi
        echo "FAILED. To reproduce: cp fuzz/artifacts/$target/$failing fuzz/corpus/$target/ &&" \
            "cargo test --workspace --test $tests"
        exit 1
    fi
done
