#!/usr/bin/env bash
# Builds the simulator and runs a campaign: every seed of a range once, and a tenth of them again to check determinism.
# Before that, it simulates a fixed set of migrations from etcd, and runs a fixed set of seeds of the liveness mode.
#   ci/sim/campaign.sh [A..B] [--shard I/N] [--minutes M] [--ledger DIR] [--require-marks]
# The arguments are those of `quorate-sim campaign`, which docs/reference/quorate-sim.md describes.
#   JOBS: the number of seeds that run in parallel (default: one per core)
#   SIM_BIN: a prebuilt simulator (default: a release build that counts coverage marks)
# Exit codes: 0 if all seeds passed, 1 if a seed failed or the range tested too little, 2 if an argument is invalid or
# the ledger cannot be written, and 3 if the simulator does not build.
set -euo pipefail
cd "$(dirname "$(realpath "$0")")/../.."
. ci/lib/needs.sh

# These variables would override the compiler flags in .cargo/config.toml.
unset RUSTFLAGS CARGO_ENCODED_RUSTFLAGS

# Counting marks is almost free: a seed hits only a few thousand marks.
need quorate-sim-marks || exit 3
"$SIM_BIN" migration --seeds 0..100 --jobs "${JOBS:-$(nproc)}"
"$SIM_BIN" liveness --seeds 0..64 --jobs "${JOBS:-$(nproc)}"

defaults=(--ledger "$target/sim" --jobs "${JOBS:-$(nproc)}")

# Identify the code by its commit and a hash of the uncommitted changes. Outside a Git repository, the simulator uses a
# hash of its executable.
if commit=$(git rev-parse --short=16 HEAD 2>/dev/null); then
  changes=$(git diff HEAD | sha256sum | cut -c1-8)
  defaults+=(--code "$commit-$changes")
fi

# If a flag is given twice, the last value wins.
exec "$SIM_BIN" campaign "${defaults[@]}" "$@"
