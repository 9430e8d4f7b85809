#!/usr/bin/env bash
# Checks that the simulator runs every line of the simulated code, except in the functions that
# ci/sim/coverage/uncovered.txt lists. It runs seeds of the kinds below until that is true, so a
# change that makes other seeds reach a line changes only the script's duration.
#   ci/sim/coverage.sh [--default | --first] [A..B]
#     --default  run only the default search, and check the share of the branches that it takes in each area against
#                ci/sim/coverage/floors.txt. With fewer than 1,000 seeds, the shares are only reported. Each 10 seeds are a
#                search of their own, so they get far more side runs than one long search has.
#     --first    run one default search of the first 100 seeds and one of all seeds, each on one thread. List the branches
#                that only the second one takes, and count them. This mode has no limit to check.
#     A..B       the seeds to try, B excluded (default: 0..4000)
#   JOBS: seeds that run at once (default: one per core)
# The sources, with the count of each line and branch, are written to target/sim-coverage/lines.txt, or with --default to
# target/sim-coverage/default/lines.txt.
# Exit code 0: the coverage is sufficient; 1: it is not, the list is wrong, or a seed failed; 2: usage; 3: cannot measure.
set -euo pipefail
cd "$(dirname "$(realpath "$0")")/../.."
. ci/lib/needs.sh

# .cargo/config.toml says how to compile; a RUSTFLAGS variable would replace it.
unset RUSTFLAGS CARGO_ENCODED_RUSTFLAGS

# The other files of node/etcd handle file formats, HTTP and flags, which are not simulated.
simulated=(
  core/src
  node/member/src
  node/etcd/src/{adapter,adapter.rs,archive.rs,peer/proposal,peer/proposal.rs}
  node/etcd/src/etcd_dir/{followed,request,txn}.rs
)
list=ci/sim/coverage/uncovered.txt
root=$(pwd -P) build=$target/sim-coverage
sim=$build/release/quorate-sim
# The number of seeds that one process runs.
piece=10
default_mode="--scheduler queue"
# The number of seeds whose branches --first compares with those of all seeds.
first_seeds=100
compares_first=

# `sample` is the number of seeds that run before the first check.
if [ "${1:-}" = --first ]; then
  shift
  out=$build/first compares_first=1
elif [ "${1:-}" = --default ]; then
  shift
  simulated=(core/src node/member/src) modes=("$default_mode")
  out=$build/default sample=1000 report=areas.awk expected=ci/sim/coverage/floors.txt
else
  # Some lines need the full load.
  modes=({"","--duration 20 "}"main $default_mode" migration liveness failover "components archive")
  out=$build sample=0 report=report.awk expected=$list
fi

stop() {
  echo "ci/sim/coverage.sh: $2" >&2
  exit "$1"
}

# Checks that each entry of the list is well formed, and that its test or mark exists.
check_list() {
  local line=0 file kind detail path
  while read -r file _ kind detail || [ -n "$file" ]; do
    line=$((line + 1)) path=${detail%%::*}
    [[ -n $file && $file != \#* ]] || continue
    case ${detail:+$kind} in
      test) [ -f "$path" ] && { [ "$path" = "$detail" ] || grep -q "fn ${detail#*::}(" "$path"; } ;;
      rare) grep -q "^ *$detail \"" core/src/reach.rs ;;
      unreachable | untested) ;;
      *) stop 1 "$list:$line: write FILE FUNCTION test|rare|unreachable|untested DETAIL" ;;
    esac || stop 1 "$list:$line: $detail does not exist"
  done < <(sed '1s/^\xef\xbb\xbf//; s/\r$//' "$list")
}

# run_seeds FROM TO: runs these seeds in each of the `modes`. The counters are not atomic, so each process
# has one thread.
run_seeds() {
  local first range
  # shellcheck disable=SC2016
  for ((first = $1; first < $2; first += piece)); do
    range=$first..$((first + piece < $2 ? first + piece : $2))
    printf "%s --seeds $range\n" "${modes[@]}"
  done | RUNS=$out/runs LLVM_PROFILE_FILE=$out/runs/%m.profraw xargs -P "$jobs" -L 1 \
    sh -c 'output=$("$0" search --jobs 1 --out "$RUNS/$$" "$@" 2>&1) || { echo "$output"; exit 255; }' "$sim"
}

# search NAME TO: runs one default search up to this seed, and leaves its profile in the directory NAME.
search() {
  # shellcheck disable=SC2086
  LLVM_PROFILE_FILE=$out/runs/$1/%m.profraw "$sim" search --jobs 1 $default_mode --seeds "$from..$2" --out "$out/runs/$1" >&2
}

# Writes the coverage so far, by line and by function.
measure() {
  local arguments=(-instr-profile "$out/profile" "$sim" "${simulated[@]/#/$root/}")
  llvm-profdata merge -sparse "$out"/runs/*.profraw -o "$out/profile" &&
    llvm-cov show -show-instantiations=false -show-branches=count "${arguments[@]}" >"$out/lines.txt" &&
    llvm-cov export -format=lcov -skip-functions "${arguments[@]}" |
    awk -v root="$root" -f ci/sim/coverage/functions.awk >"$out/functions.txt" || return
  for path in "${simulated[@]}"; do
    grep -q "^${path}[ /]" "$out/functions.txt" || stop 3 "the profile has no line of $path"
  done
  awk '$6 { found = 1 } END { exit !found }' "$out/functions.txt" || stop 3 "the profile has no branches"
}

seeds=${1:-0..4000} jobs=${JOBS:-$(nproc)}
number='(0|[1-9][0-9]{0,17})'
[[ $# -le 1 && $seeds =~ ^$number\.\.$number$ ]] || stop 2 "write the seeds as A..B"
from=${BASH_REMATCH[1]} to=${BASH_REMATCH[2]}
[ "$from" -lt "$to" ] || stop 2 "no seed in '$seeds'"
[[ -z $compares_first ]] || ((to - from > first_seeds)) || stop 2 "--first needs more than $first_seeds seeds"
[[ $jobs =~ ^[1-9][0-9]{0,3}$ ]] || stop 2 "JOBS must be a number from 1 to 9999"
check_list

on_missing=3
need llvm-tools
RUSTC_WORKSPACE_WRAPPER=$root/ci/sim/coverage/rustc.sh \
  cargo build --release --locked -p quorate-sim --features marks --target-dir "$build" || stop 3 "the simulator cannot be built"

rm -rf "$out/runs"
if [ -n "$compares_first" ]; then
  { search first $((from + first_seeds)) && search all "$to"; } || stop 1 "a seed failed"
  ci/sim/coverage/missed.sh "$sim" "$out"/runs/{first,all} || stop 3 "the profile cannot be read"
  exit
fi
for ((next = from; next < to; next = end)); do
  step=$((next < from + sample ? sample : piece * jobs))
  end=$((next + step < to ? next + step : to))
  run_seeds "$next" "$end" || stop 1 "a seed failed"
  measure || stop 3 "the profile cannot be read"
  if awk -v seeds="$from..$end" -f "ci/sim/coverage/$report" "$expected" "$out/functions.txt" >"$out/report.txt" ||
    (($? == 1 && end < from + sample)); then
    exec cat "$out/report.txt"
  fi
  ((end != from + sample)) || tail -n 1 "$out/report.txt"
  echo "seeds $from..$end: $(grep -cE '^(not listed|too low)' "$out/report.txt") gaps remain"
done
cat "$out/report.txt"
stop 1 "make the simulator reach that code, or correct $expected; see $out/lines.txt"
