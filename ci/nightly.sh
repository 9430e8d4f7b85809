#!/usr/bin/env bash
# Runs the tests that take too long for every merge. It continues after a failure, and lists the failed parts at the end.
set -uo pipefail
cd "$(dirname "$0")/.." || exit

# These variables would override the compiler flags in .cargo/config.toml.
unset RUSTFLAGS CARGO_ENCODED_RUSTFLAGS

failed=()
part() {
  printf '\n===== %s\n' "$*"
  "$@" || failed+=("$*")
}

# Runs the manual's mutant example. Its seed must still fail, and it must write the shrunk schedule and the HTML report.
documented_example() {
  local command status=0 out=${CARGO_TARGET_DIR:-target}
  command=$(sed -n 's/^\(cargo run .* --mutant .*\) --shrink story \(.*\) --report run.html$/\1 \2/p' docs/guides/simulator.md)
  # shellcheck disable=SC2086
  $command --shrink "$out/story" --report "$out/run.html" || status=$?
  [ "$status" -eq 1 ] && [ -s "$out/story" ] && [ -s "$out/run.html" ]
}

day=$(($(date +%s) / 86400))
part ci/sim/campaign.sh 0..1000
# Each day has its own 10,000 new seeds. The first 4,000 must reach every required coverage mark.
part ci/sim/campaign.sh "$((day * 10000))..$((day * 10000 + 4000))" --require-marks
# Moves from a model of etcd. The campaigns above have built the simulator with this feature.
part cargo run --release --locked -p quorate-sim --features marks -- move --jobs "$(nproc)" \
  --seeds "$((day * 10000))..$((day * 10000 + 5000))"
# Faults that stay, for the members and for our own clients.
part cargo run --release --locked -p quorate-sim --features marks -- liveness --jobs "$(nproc)" \
  --seeds "$((day * 10000))..$((day * 10000 + 2000))"
part cargo run --release --locked -p quorate-sim --features marks -- failover --jobs "$(nproc)" \
  "$((day * 10000))..$((day * 10000 + 2000))"
# Simulated code that a campaign does not run must be listed with the reason.
part ci/sim/coverage.sh 0..1000
# Tests shrinking and the kill matrix, which both need mutants.
part cargo test --release --locked -p quorate-sim --features mutants
# Every mutant must still be detected once, using the rest of the day's seeds. The slowest need hundreds of seeds or more,
# so the default limit of 600 CPU seconds would often fail by chance. The limit of 1800 allows about 2,000 seeds.
part cargo run --release --locked -p quorate-sim --features mutants -- mutants --tries 1 --cpu 1800 --from "$((day * 10000 + 4000))"
part documented_example
part env CHECK_PERF=1 QUORATE_CI=1 ci/etcd/etcdctl.sh
part env KILL9_SEED="$day" ci/faults/kill9.sh
part env QUORATE_CI=1 JEPSEN_SEED="$day" ci/faults/jepsen.sh
part env QUORATE_CI=1 JEPSEN_SEED="$day" ci/faults/jepsen.sh pairs
part env QUORATE_CI=1 JEPSEN_SEED="$day" ci/faults/jepsen.sh power-cuts
part env QUORATE_CI=1 JEPSEN_SEED="$day" ci/faults/jepsen.sh kill9
part env QUORATE_CI=1 ci/etcd/differential.sh "$((day * 1000))..$((day * 1000 + 100))" 5000
part env QUORATE_CI=1 JEPSEN_SEED="$day" ci/faults/jepsen.sh routes
part ci/migration/offline.sh "$((day * 1000))..$((day * 1000 + 120))"
part ci/migration/online.sh "$((day * 30))..$((day * 30 + 30))"
part ci/migration/online.sh pause 3.7 -- --snapshot-catchup-entries 100000
# `.ci/run` runs these tests only with etcd 3.5. They call quoratectl, which belongs to another package.
part cargo build --locked --bin quoratectl
for version in 3.6 3.7; do
  part env QUORATE_CI=1 QUORATE_ETCD="$(ci/lib/etcd.sh "$version")" cargo test --locked -p quorate-node --test all online_migration::
done
# The long forms of the generated tests. `cargo test --workspace` runs a short slice of each.
part env QUORATE_PROXY_FROM="$((day * 10000))" QUORATE_PROXY_SEEDS=2000 cargo test --release --locked -p quorate-sim --test all proxy::
part env QUORATE_DATADIR_ROWS=all cargo test --locked -p quorate-node --test all datadir::table
part env QUORATE_PERMISSIONS=all cargo test --locked -p quorate-node --test all permissions::
part env RESTORE_SEEDS=20000 cargo test --locked -p quorate-core --test all raft_bootstrap::restores
part env QUORATE_ROLLING_ROUNDS=50 cargo test --locked -p quorate-node --test all rolling_restart::
part env QUORATE_HEADER_SEEDS=2000 cargo test --locked -p quorate-node --test all honest::any_authority
part env QUORATE_CI=1 QUORATE_SEEDS="$((day * 10000))..$((day * 10000 + 3000))" \
  cargo test --locked -p quorate-cli --test all script_differential::
part env QUORATE_CI=1 QUORATE_SEEDS="$((day * 1000000))..$((day * 1000000 + 200000))" \
  cargo test --locked -p quorate-tls --lib differential::
for version in 3.4 3.5 3.6 3.7; do
  part env QUORATE_CI=1 QUORATE_ETCD="$(ci/lib/etcd.sh "$version" etcd)" cargo test --locked -p quorate-node --test all etcd_flags::
done
# The long forms of the generators that end `.ci/run`.
programs=${CARGO_TARGET_DIR:-target}/release
part cargo build --release --locked --bin quorate --bin quoratectl
part ci/faults/network.py --quorate "$programs" --etcd "$(ci/lib/etcd.sh 3.7)"
part env PYTHONPATH=ci/lib ci/faults/failover.py "$programs"
part env PYTHONPATH=ci/lib ci/faults/failover.py "$programs" --etcd "$(ci/lib/etcd.sh 3.5 etcd)/etcd"
part ci/faults/backups.py "$programs/quorate" "$programs/quoratectl" --seeds "$day"
part ci/faults/backups.py "$(ci/lib/etcd.sh 3.7)/etcd" "$programs/quoratectl" --seeds "$day"
part env QUORATE_CI=1 ci/deploy/runbooks.sh "$((day * 10))..$((day * 10 + 10))"
part env QUORATE_CI=1 ci/deploy/kubeadm.sh --full
# This version of kubeadm writes --experimental-* flags.
part env QUORATE_CI=1 KUBERNETES_VERSION=1.32.3 ci/deploy/kubeadm.sh --full
part env QUORATE_CI=1 ci/deploy/helm.sh
part cargo test --locked -p quorate-jepsen --features mutants --test mutants
part env QUORATE_CI=1 CONSOLE_KEYS=1000000 ci/console/run.sh
part env QUORATE_CI=1 ci/deploy/monitoring.sh
part env QUORATE_CI=1 ci/deploy/manifests.sh --release
part ci/deploy/install.sh
part ci/faults/fuzz.sh
part env QUORATE_CI=1 ci/etcd/suites.sh
part env QUORATE_CI=1 ci/apps/kubernetes.sh
part env QUORATE_CI=1 ci/migration/kubernetes.sh
part env QUORATE_CI=1 ci/apps/run.sh
part env QUORATE_CI=1 ci/apps/python-etcd.sh
part ci/etcd/bench.sh
part ci/etcd/bench.sh production
part ci/etcd/bench.sh neighbours
part env BENCH_ONLY=quorate ci/etcd/bench.sh cost
# 200 nodes are a light load, so every watch must deliver every event and no call may fail.
part env BENCH_ONLY=quorate ci/etcd/bench.sh kubernetes --nodes 200 --limit-ms 30000

printf '\n'
if [ ${#failed[@]} -gt 0 ]; then
  printf 'failed: %s\n' "${failed[@]}"
  exit 1
fi
echo "all parts passed"
