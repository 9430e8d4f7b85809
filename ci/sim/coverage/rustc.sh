#!/usr/bin/env bash
# Cargo's RUSTC_WORKSPACE_WRAPPER for ci/sim/coverage.sh: adds coverage counters to the simulated crates. The simulator
# needs them too, because it instantiates their generic functions and links the profiling runtime.
case ${CARGO_CRATE_NAME:-} in
  quorate_core | quorate_etcd | quorate_member) exec "$@" -C instrument-coverage ;;
  # The job runs too few seeds to gain from full optimisation of the largest crate.
  quorate_sim) exec "$@" -C instrument-coverage -C opt-level=1 ;;
  *) exec "$@" ;;
esac
