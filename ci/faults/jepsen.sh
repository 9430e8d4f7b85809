#!/usr/bin/env bash
# Injects faults into clusters of real servers under client load, and checks every response.
#   ci/faults/jepsen.sh [FLAGS]              a six-minute mix of all faults and workloads
#   ci/faults/jepsen.sh pairs [FLAGS]        every fault with every workload, on ten clusters for four hours in total, two per core at a time
#   ci/faults/jepsen.sh power-cuts [FLAGS]   1,000 power cuts with one member, and 1,000 with three
#   ci/faults/jepsen.sh routes [FLAGS]       20 minutes through the gRPC proxy and the JSON gateway, with and without authentication
#   ci/faults/jepsen.sh kill9 [FLAGS]        50 kills each with one, three and five members, and 50 wiped disks each with
#                                            three and five, with a bound on the failover time
#   ci/faults/jepsen.sh mixed OLD [FLAGS]    five minutes each with one and with two members that run the older server OLD,
#                                            and with upgrades from OLD and rollbacks to it
# After each fault, all members must serve requests again within 5 s in `pairs` and `power-cuts`. The other modes allow
# 20 s, which is enough on a busy machine.
# FLAGS go to `quorate-jepsen run`. MINUTES overrides the duration, and FAULTS the number of power cuts or kills.
# QUORATE_BIN and JEPSEN_BIN name prebuilt programs.
set -euo pipefail
cd "$(dirname "$(realpath "$0")")/../.."
. ci/lib/needs.sh

need quorate quorate-jepsen
# Without these tools, the test leaves out the faults that use them.
[ "${QUORATE_CI:-}" != 1 ] || need faketime ip nft

# run NAME [FLAGS]: tests one cluster, with its own directory and seed.
seed=${JEPSEN_SEED:-1} server=$QUORATE_BIN
run() {
  local dir=$target/jepsen-$1
  # A run that was killed leaves its disks mounted.
  findmnt --list --noheadings --source quorate-jepsen --output TARGET | grep -F "$dir/" | xargs -r -d '\n' umount --lazy || true
  rm -rf "$dir"
  "$JEPSEN_BIN" run --server "$server" --seed "$seed" --dir "$dir" "${@:2}"
}

# start NAME [FLAGS]: tests one cluster in the background. Clusters mostly wait for elections, so they can share a few cores.
jobs=() logs=() recovery_max=5s
start() {
  logs+=("$target/jepsen-$1.log")
  # With the default settings, this light load would never write a table, truncate the log or need a snapshot.
  [[ " $* " == *' -- '* ]] || set -- "$@" -- --snapshot-count 200 --snapshot-catchup-entries 50
  run "$1" --recovery-max "$recovery_max" "${@:2}" >"${logs[-1]}" 2>&1 &
  jobs+=($!) seed=$((seed + 1))
}

# Waits for all background clusters, and prints their results and a table of their faults.
finish() {
  local status=0 job
  for job in "${jobs[@]}"; do wait "$job" || status=1; done
  grep -hv '^ *[0-9.]* \.\. \|served again.* at most' "${logs[@]}"
  printf '\n| fault | clusters | times | all members serve again within |\n|---|---|---|---|\n'
  awk '/served again.* at most/ { runs[$2]++; times[$2] += $1; if ($8 > slowest[$2]) slowest[$2] = $8 }
    END { for (fault in runs) printf "| %s | %d | %d | %.1f s |\n", fault, runs[fault], times[fault], slowest[fault] }' "${logs[@]}" | sort
  return "$status"
}

case ${1:-} in
  pairs)
    for workload in register list set queue lock election watch lease bank kubernetes; do
      # A member reads its log through FUSE when it starts, which takes many seconds if the cores are saturated.
      while (($(jobs -pr | wc -l) >= 2 * $(nproc))); do sleep 1; done
      start "$workload" --workload "$workload" --time $((${MINUTES:-240} * 6))s --clients 8 --rate 50 "${@:2}"
    done
    finish
    ;;
  power-cuts)
    faults=${FAULTS:-1000} cuts=(--time 4h --pause 300ms --clients 10 --rate 300)
    start cuts-1 --nodes 1 --nemesis power-cut-all --faults "$faults" "${cuts[@]}" "${@:2}"
    start cuts-3-one --nemesis power-cut --faults $((faults / 2)) "${cuts[@]}" "${@:2}"
    start cuts-3-all --nemesis power-cut-all --faults $((faults / 2)) "${cuts[@]}" "${@:2}"
    finish
    ;;
  kill9)
    kills=(--faults "${FAULTS:-50}" --time "${MINUTES:-30}m" --pause 500ms --rate 500 --recovery-max 20s)
    run kill9-1 --nodes 1 --nemesis kill-all "${kills[@]}" "${@:2}"
    # The clusters run one at a time, because competing for the CPU would slow down their elections.
    for fault in kill9 wipe; do
      for nodes in 3 5; do
        run "$fault-$nodes" --nodes "$nodes" --nemesis "$fault" "${kills[@]}" "${@:2}"
      done
    done
    ;;
  routes)
    # Allow more time, because a proxy waits between attempts to reconnect.
    recovery_max=20s load=(--time "${MINUTES:-20}m" --rate 200)
    start auth --auth "${load[@]}" "${@:2}"
    for via in grpc-proxy json-gateway; do
      start "$via" --via "$via" "${load[@]}" "${@:2}"
      start "$via-auth" --via "$via" --auth "${load[@]}" "${@:2}"
    done
    finish
    ;;
  mixed)
    old=${2:?pass the path of the older server} recovery_max=20s load=(--time "${MINUTES:-5}m" --rate 500)
    start one-old --server "$server" --server "$old" "${load[@]}" "${@:3}"
    start two-old --server "$old" --server "$old" "${load[@]}" "${@:3}"
    # A short list of faults, so that even a short run has a rollback.
    start upgrade --upgrade-from "$old" --nemesis upgrade,kill,partition,replace "${load[@]}" "${@:3}"
    finish
    ;;
  *)
    # Network namespaces need privileges that some machines do not grant.
    network=proxies
    if { ip link add qj-try type bridge && ip link delete qj-try && nft list tables; } >/dev/null 2>&1; then
      network=namespaces
    fi
    # share NAME TENTHS [FLAGS]: tests one cluster for this many tenths of the time. Each seed starts with different faults.
    share() {
      run "$1" --time $((${MINUTES:-5} * 6 * $2))s --recovery-max 20s "${@:3}"
      seed=$((seed + 1))
    }
    share 3 3 "$@"
    share 3-auth 2 --network "$network" --auth "$@"
    share 1 1 --nodes 1 "$@"
    share 5 1 --nodes 5 "$@"
    share grpc-proxy 1 --via grpc-proxy "$@"
    share grpc-proxy-auth 1 --via grpc-proxy --auth "$@"
    share json-gateway-auth 1 --via json-gateway --auth "$@"
    share restore 2 --nemesis restore --pause 500ms "$@"
    ;;
esac
