#!/usr/bin/env bash
# Benchmarks Quorate and etcd alternately, on the same file system and with the same load.
#   ci/etcd/bench.sh: prints medians and their ratios
#   BENCH_SECONDS=3 BENCH_RUNS=5 BENCH_MEMBERS=1,3 BENCH_CLIENTS=1,64,512 BENCH_OPS=put,txn,get,sget,watch BENCH_KEYS=100000
#   ci/etcd/bench.sh kubernetes [FLAGS]: prints how many Kubernetes nodes each supports; FLAGS go to `quorate-load kubernetes`
#   ci/etcd/bench.sh large [FLAGS]: measures puts, memory and restarts of a large store; FLAGS go to `quorate-load large`
#   ci/etcd/bench.sh cost [FLAGS]: measures the CPU time and memory of each call at two store sizes; FLAGS go to `quorate-load cost`
#   ci/etcd/bench.sh production [FLAGS]: measures with etcd's Go client and mutual TLS; FLAGS go to `quorate-load production`
#   ci/etcd/bench.sh neighbours [FLAGS]: measures how demanding clients affect a quiet one; FLAGS go to `quorate-load neighbours`
#   ci/etcd/bench.sh zones [--rtt-ms N] [--rate N] [FLAGS]: measures latency and failovers; FLAGS go to `quorate-load zones`
#   These three take --rows, --runs and --seconds, and --quorate FILE to measure another build as well.
#   ci/etcd/bench.sh lifecycle [--keys N] [--value-bytes N] [--runs N]: measures each operation in the life of a filled store
#   ci/etcd/bench.sh archive [--parts puts export usage] [FLAGS]: measures --archive, an export and `usage`, without etcd; see --help
# Variables for all modes:
#   QUORATE_BIN, QUORATE_LOAD_BIN: the server and the load generator to use (default: release builds)
#   BENCH_DIR: the directory for the data (default: under target/, because a temporary directory may be in memory)
#   BENCH_ONLY=etcd or quorate: measure only that server
#   QUORATE_ETCD: the directory of the etcd to compare with (default: 3.7.5, which needs Go). Note that a single member
#   of etcd 3.5.0 to 3.5.4 acknowledges a put before it is synced (etcd#14370).
set -euo pipefail
cd "$(dirname "$(realpath "$0")")/../.."
. ci/lib/needs.sh

servers=()
etcd_programs=(etcd)
[ "${1:-}" != lifecycle ] || etcd_programs+=(etcdutl)
[ "${1:-}" != archive ] || BENCH_ONLY=quorate
if [ "${BENCH_ONLY:-}" != etcd ]; then
  need quorate
  servers+=(--quorate "$QUORATE_BIN")
fi
if [ "${BENCH_ONLY:-}" != quorate ]; then
  [ -n "${QUORATE_ETCD:-}" ] || QUORATE_ETCD=$(ci/lib/etcd.sh 3.7 "${etcd_programs[@]}")
  "$QUORATE_ETCD/etcd" --version | sed -n 1p
  servers+=(--etcd "$QUORATE_ETCD/etcd")
fi
mkdir -p "${BENCH_DIR:-$target}"
dir=$(mktemp -d "${BENCH_DIR:-$target}/bench.XXXXXX")
trap 'rm -rf "$dir"' EXIT
echo "$(nproc) cores, $(stat -f -c %T "$dir"), $(uname -sr)"
if [ "${1:-}" = lifecycle ]; then
  need go-lifecycle
  [ "${BENCH_ONLY:-}" = etcd ] || need quoratectl
  "$target/clients/go-lifecycle" --dir "$dir/data" "${servers[@]}" \
    --quoratectl "${QUORATECTL_BIN:-}" --etcdutl "${QUORATE_ETCD:-}/etcdutl" "${@:2}"
  exit
fi
if [ "${1:-}" = archive ]; then
  need quoratectl
  [[ $* == *--parts* && $* != *puts* ]] || need quorate-load
  ci/lib/limit.py 3600 python3 -u ci/etcd/bench_archive.py --dir "$dir" "${@:2}"
  exit
fi
need quorate-load
if [ "${1:-}" = production ]; then
  need go-load
  servers+=(--go-client "$target/clients/go-load")
fi
if [ "${1:-}" = cost ] && [ "${BENCH_ONLY:-}" != etcd ]; then
  need quoratectl quorate-jepsen
  servers+=(--quoratectl "$QUORATECTL_BIN" --checker "$JEPSEN_BIN")
fi
if [ $# -gt 0 ]; then
  "$QUORATE_LOAD_BIN" "$1" --dir "$dir/data" "${servers[@]}" "${@:2}"
  exit
fi
"$QUORATE_LOAD_BIN" bench --dir "$dir/data" "${servers[@]}" --do-nothing \
  --seconds "${BENCH_SECONDS:-3}" --runs "${BENCH_RUNS:-5}" --members "${BENCH_MEMBERS:-1,3}" \
  --clients "${BENCH_CLIENTS:-1,64,512}" --ops "${BENCH_OPS:-put,txn,get,sget,watch}" --keys "${BENCH_KEYS:-100000}"
