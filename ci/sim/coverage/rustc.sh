#!/usr/bin/env bash
# Cargo's RUSTC_WORKSPACE_WRAPPER for ci/sim/coverage.sh: adds coverage counters to the simulated crates. Counting branches
# is not a stable option yet.
counters=(-C instrument-coverage -Z coverage-options=branch)
case ${CARGO_CRATE_NAME:-} in
  quorate_core | quorate_etcd | quorate_member) RUSTC_BOOTSTRAP=1 exec "$@" "${counters[@]}" ;;
  # The simulator instantiates their generic functions and links the profiling runtime, but its own code needs no counters.
  quorate_sim) RUSTC_BOOTSTRAP=1 exec "$@" "${counters[@]}" -Z 'crate-attr=feature(coverage_attribute)' -Z 'crate-attr=coverage(off)' ;;
  *) exec "$@" ;;
esac
