#!/usr/bin/env bash
# Migrates running etcd clusters to Quorate under client load and faults, and checks every response.
#   ci/migration/online.sh [A..B] [VERSION...]        one migration per seed and version; the default is seeds 0..30 on 3.5, 3.6 and 3.7
#   ci/migration/online.sh pause [VERSION] [FLAGS]    measures the pause in writes; FLAGS go to `quorate-jepsen pause`
# Every third seed has five members, and every seventh has authentication. Any 30 consecutive seeds go back from every
# step. JOBS migrations run in parallel, by default two per core. QUORATE_BIN and JEPSEN_BIN name prebuilt programs.
# The output of each migration is kept in target/move, or in MOVE_DIR. A failed one also keeps its history, logs and data.
set -euo pipefail
cd "$(dirname "$(realpath "$0")")/../.."
. ci/lib/needs.sh

need quorate quorate-jepsen
out=${MOVE_DIR:-$target/move}
mkdir -p "$out"

if [ "${1:-}" = pause ]; then
  version=3.7
  shift
  if [[ ${1:-} == 3.* ]]; then version=$1 && shift; fi
  etcd=$(ci/lib/etcd.sh "$version" etcd)/etcd
  rm -rf "$out/pause-$version"
  exec "$JEPSEN_BIN" pause --from "$etcd" --server "$QUORATE_BIN" --dir "$out/pause-$version" "$@"
fi

if ! [[ ${1:-0..30} =~ ^([0-9]+)\.\.([0-9]+)$ ]] || ((BASH_REMATCH[1] >= BASH_REMATCH[2])); then
  echo "ci/migration/online.sh: expected a range of seeds such as 0..30, or the word pause" >&2
  exit 2
fi
mapfile -t seeds < <(seq "${BASH_REMATCH[1]}" $((BASH_REMATCH[2] - 1)))
versions=("${@:2}")
[ ${#versions[@]} -gt 0 ] || versions=(3.5 3.6 3.7)
need "${versions[@]/#/etcd-}"

# migrate VERSION SEED: runs one migration, and prints one line about it.
migrate() {
  local dir=$out/$1-$2 flags=(--nodes $(($2 % 3 == 2 ? 5 : 3))) began=$SECONDS result=ok
  (($2 % 7 != 3)) || flags+=(--auth)
  rm -rf "$dir"
  if "$JEPSEN_BIN" run --from "$etcds/$1/etcd" --server "$QUORATE_BIN" --seed "$2" --dir "$dir" --clients 10 --rate 100 \
    --pause 500ms "${flags[@]}" >"$dir.log" 2>&1; then
    rm -rf "$dir"
  else
    result=FAILED
  fi
  echo "$result: etcd $1, seed $2, $((SECONDS - began)) s: $(sed -n 's/^plan: //p' "$dir.log")"
}

# summary VERSION: prints the totals, steps, faults and findings of one version. Fails if a migration has failed.
summary() {
  local logs=() failed=() seed
  for seed in "${seeds[@]}"; do
    logs+=("$out/$1-$seed.log")
    grep -qx 'no anomaly' "${logs[-1]}" && [ ! -e "$out/$1-$seed" ] || failed+=("${logs[-1]}")
  done
  printf '\netcd %s: %d of %d moves passed\n' "$1" $((${#logs[@]} - ${#failed[@]})) ${#logs[@]}
  awk 'match($0, /[0-9]+ operations, [0-9]+ watch events, [0-9]+ faults/) {
      split(substr($0, RSTART), word, " "); operations += word[1]; events += word[3]; faults += word[6] }
    /lease renewals were checked/ { renewals += $1 }
    /etcd sent a snapshot/ { snapshots++ }
    /^known anomaly of etcd/ { known++ }
    /planned switch, noticed/ { switches[$1]++ }
    END { printf "%d operations, %d watch events, %d lease renewals, %d faults, %d steps or faults with a snapshot, ",
        operations, events, renewals, faults, snapshots
      printf "%d planned and %d unplanned switches, ", switches["planned"], switches["unplanned"]
      printf "%d known anomalies of etcd\n", known }' "${logs[@]}"
  printf '\n| step or fault | moves | times | all members serve again within |\n|---|---|---|---|\n'
  awk '/served again/ && $2 != ".." { runs[$2]++; times[$2] += $1; if ($8 > slowest[$2]) slowest[$2] = $8 }
    END { for (name in runs) printf "| %s | %d | %d | %.1f s |\n", name, runs[name], times[name], slowest[name] }' "${logs[@]}" | sort
  grep -H '^known anomaly of etcd\|^ANOMALY\|^FAILED\|^quorate-jepsen:' "${logs[@]}" || true
  [ ${#failed[@]} -eq 0 ]
}

for seed in "${seeds[@]}"; do
  for version in "${versions[@]}"; do
    while [ "$(jobs -pr | wc -l)" -ge "${JOBS:-$((2 * $(nproc)))}" ]; do wait -n || true; done
    migrate "$version" "$seed" &
  done
done
wait

status=0
for version in "${versions[@]}"; do summary "$version" || status=1; done
exit "$status"
