#!/usr/bin/env bash
# Lists and counts the branches of `core` and `node/member` that a search takes, but its first seeds miss. This is the last step of
# `ci/sim/coverage.sh --first`, and needs llvm-profdata and llvm-cov in PATH.
#   ci/sim/coverage/missed.sh PROGRAM FIRST LATER...
#     PROGRAM   a simulator that was built with rustc.sh
#     FIRST     a directory with the *.profraw files of the first seeds
#     LATER     directories with those of further seeds
#   SOURCES: the repository in which PROGRAM was built (default: this one)
# Exit code 0: the branches are counted; 2: usage; others: the profiles cannot be read.
set -euo pipefail
here=$(dirname "$(realpath "$0")")
root=$(realpath "${SOURCES:-$here/../../..}")

stop() {
  echo "ci/sim/coverage/missed.sh: $2" >&2
  exit "$1"
}

[ $# -ge 3 ] || stop 2 "give the program, the directory of the first seeds, and the directories of the later seeds"
program=$1
shift
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT

# branches DIRECTORY...: prints how often the runs in these directories took each branch.
branches() {
  local directory profiles=()
  for directory; do profiles+=("$directory"/*.profraw); done
  llvm-profdata merge -sparse "${profiles[@]}" -o "$scratch/profile"
  llvm-cov export -format=lcov -skip-functions -instr-profile "$scratch/profile" "$program" "$root"/{core,node/member}/src |
    awk -v root="$root" -v each_branch=1 -f "$here/functions.awk"
}

branches "$1" >"$scratch/first"
branches "$@" >"$scratch/all"
[ -s "$scratch/first" ] || stop 3 "the profile has no branch of the sources in $root"
awk -f "$here/missed.awk" "$scratch/first" "$scratch/all"
