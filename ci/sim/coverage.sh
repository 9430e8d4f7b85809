#!/usr/bin/env bash
# Measures the line coverage of a simulator campaign over the simulated code: core/src and node/member/src.
#   ci/sim/coverage.sh [A..B]
#     A..B   seeds, B excluded (default: 0..1000)
#   JOBS: seeds that run at once (default: one per core)
# Each function with lines that never ran must be listed in ci/sim/coverage/uncovered.txt. Needs `rustup component add
# llvm-tools`. The sources, with the count of each line, are written to target/sim-coverage/lines.txt.
# Exit code 0: all uncovered code is listed; 1: it is not, the list is wrong, or a seed failed; 2: usage; 3: cannot measure.
set -euo pipefail
cd "$(dirname "$(realpath "$0")")/../.."

# .cargo/config.toml says how to compile; a RUSTFLAGS variable would replace it.
unset RUSTFLAGS CARGO_ENCODED_RUSTFLAGS

stop() {
  echo "ci/sim/coverage.sh: $2" >&2
  exit "$1"
}
seeds=${1:-0..1000} jobs=${JOBS:-$(nproc)}
number='(0|[1-9][0-9]{0,17})'
[[ $# -le 1 && $seeds =~ ^$number\.\.$number$ ]] || stop 2 "write the seeds as A..B"
from=${BASH_REMATCH[1]} to=${BASH_REMATCH[2]}
[ "$from" -lt "$to" ] || stop 2 "no seed in '$seeds'"
[[ $jobs =~ ^[1-9][0-9]{0,3}$ ]] || stop 2 "JOBS must be a number from 1 to 9999"

# Only the tools of rustc's own LLVM can read its profiles.
tools=$(rustc --print target-libdir)/../bin
[ -x "$tools/llvm-cov" ] || stop 3 "llvm-cov is missing: run 'rustup component add llvm-tools'"

list=ci/sim/coverage/uncovered.txt
files=() functions=() kinds=()
line=0 failed=0
while read -r file function kind detail || [ -n "$file" ]; do
  line=$((line + 1))
  [[ -n $file && $file != \#* ]] || continue
  [[ $kind =~ ^(test|rare|unreachable)$ && -n $detail ]] || stop 1 "$list:$line: write FILE FUNCTION test|rare|unreachable DETAIL"
  if [ "$kind" = test ]; then
    path=${detail%%::*}
    if [ ! -e "$path" ] || { [ "$path" != "$detail" ] && ! grep -q "fn ${detail#*::}(" "$path"; }; then
      echo "$list:$line: there is no test $detail"
      failed=1
    fi
  elif [ "$kind" = rare ] && ! grep -q "^ *$detail \"" core/src/reach.rs; then
    echo "$list:$line: there is no mark $detail in core/src/reach.rs"
    failed=1
  fi
  files+=("$file") functions+=("$function") kinds+=("$kind")
done <"$list"

out=${CARGO_TARGET_DIR:-target}/sim-coverage
root=$(pwd -P)
RUSTC_WORKSPACE_WRAPPER=$root/ci/sim/coverage/rustc.sh CARGO_INCREMENTAL=0 \
  cargo build --locked -p quorate-sim --target-dir "$out" || stop 3 "the simulator cannot be built"
sim=$out/debug/quorate-sim

# The counters are not atomic, so each process runs one seed at a time. The limit for undecided histories is ci/sim/campaign.sh's job.
rm -rf "$out/runs"
mkdir "$out/runs"
piece=10
# shellcheck disable=SC2016
for ((first = from; first < to; first += piece)); do
  echo "$first..$((first + piece < to ? first + piece : to))"
done | LLVM_PROFILE_FILE=$out/runs/%m.profraw xargs -P "$jobs" -n 1 \
  sh -c '"$0" --undecided-max "$1" --seeds "$3" >"$2/$3.txt" 2>&1 || { cat "$2/$3.txt"; exit 255; }' \
  "$sim" "$piece" "$out/runs" || stop 1 "a seed failed"
LLVM_PROFILE_FILE=$out/runs/%m.profraw "$sim" move --seeds 0..200 >"$out/runs/move.txt" ||
  { cat "$out/runs/move.txt"; stop 1 "a move failed"; }
LLVM_PROFILE_FILE=$out/runs/%m.profraw "$sim" liveness --seeds 0..100 >"$out/runs/liveness.txt" ||
  { cat "$out/runs/liveness.txt"; stop 1 "a seed of the liveness mode failed"; }

"$tools/llvm-profdata" merge -sparse "$out"/runs/*.profraw -o "$out/profile"
measured=(-instr-profile "$out/profile" "$sim" "$root/core/src" "$root/node/member/src")
"$tools/llvm-cov" show -show-instantiations=false "${measured[@]}" >"$out/lines.txt"
"$tools/llvm-cov" export -format=lcov -skip-functions "${measured[@]}" |
  awk -v root="$root" -f ci/sim/coverage/functions.awk >"$out/functions.txt"

declare -A missed_by_kind=([test]=0 [rare]=0 [unreachable]=0 [unlisted]=0) is_used=()
total=0 missed_total=0
while read -r file function lines missed first; do
  total=$((total + lines)) missed_total=$((missed_total + missed))
  [ "$missed" -gt 0 ] || continue
  kind=unlisted
  for entry in "${!files[@]}"; do
    # shellcheck disable=SC2053 # The list has patterns.
    if [[ $file == ${files[entry]} && $function == ${functions[entry]} ]]; then
      [ "$kind" != unlisted ] || kind=${kinds[entry]}
      is_used[$entry]=1
    fi
  done
  missed_by_kind[$kind]=$((missed_by_kind[$kind] + missed))
  if [ "$kind" = unlisted ]; then
    echo "not listed: $file $function: $missed of $lines lines never ran, the first at $file:$first"
    failed=1
  fi
done <"$out/functions.txt"
[ "$total" -gt 0 ] || stop 3 "the profile has no line of core/src or node/member/src"

# Other seeds may miss these functions again, so this is no failure.
for entry in "${!files[@]}"; do
  if [[ -z ${is_used[$entry]:-} && ${kinds[entry]} != rare ]]; then
    echo "listed, but covered or gone: ${files[entry]} ${functions[entry]}"
  fi
done
echo "seeds $seeds ran $((total - missed_total)) of $total lines ($(((total - missed_total) * 100 / total))%); the others are:"
for kind in test rare unreachable unlisted; do
  printf '  %-12s %6d\n' "$kind" "${missed_by_kind[$kind]}"
done
[ "$failed" -eq 0 ] || stop 1 "make the simulator reach that code, or correct $list; see $out/lines.txt"
