#!/usr/bin/env bash
# Runs etcd's own black-box tests, from its published Go modules, against Quorate with etcd's command-line tools.
#   ci/etcd/suites.sh                       runs the suites common, e2e and robustness, which takes over an hour
#   ci/etcd/suites.sh e2e '^TestCtlV3Get'   runs the tests of one suite whose names match
#   ci/etcd/suites.sh robustness Kill/KubernetesLowTraffic/3   runs one subtest: FAULT/TRAFFIC/MEMBERS
#   QUORATE_BIN: the server to test
#   CTL: a program to use instead of both etcdctl and etcdutl
#   SUITES_OUT: the directory for the logs
#   JOBS: the number of tests that run in parallel (default: 2). The tests spend most of their time waiting.
#     The robustness tests always run alone, because they fail if their clients make fewer than 100 calls per second.
# Each test runs in its own network and PID namespaces, so that fixed ports cannot collide.
# It fails if a test fails that is not listed in ci/etcd/suites.txt.
set -euo pipefail
cd "$(dirname "$(realpath "$0")")/../.."
. ci/lib/needs.sh

lists=$PWD/ci/etcd/suites.txt
build=$target/etcd-suites out=${SUITES_OUT:-$target/suites}
pattern=${2:-.}
subtests=${pattern#"${pattern%%/*}"}
need namespaces etcd-suites etcd-3.7 quorate
tests=$(from_go ci/etcd/3.7 list -m -f '{{.Dir}}' go.etcd.io/etcd/tests/v3)

rm -rf "$out" && mkdir -p "$out/bin" && touch "$out/results"
ln -s "$(realpath "$QUORATE_BIN")" "$out/bin/etcd"
ln -s "$(realpath "${CTL:-$etcds/3.7/etcdctl}")" "$out/bin/etcdctl"
ln -s "$(realpath "${CTL:-$etcds/3.7/etcdutl}")" "$out/bin/etcdutl"
# Prints the test names from the sections of ci/etcd/suites.txt that have this title.
names() { awk -v section="[$1]" '/^\[/ { is_in = index($0, section) == 1 } is_in && /^Test/' "$lists"; }

# one SUITE TEST: runs one test in its own directory, and prints the result.
one() {
  local suite=$1 test=$2 room verdict seconds=150
  [ "$suite" != robustness ] || seconds=1200
  local log=$out/$suite.$test.log
  room=$(mktemp -d "$out/room.XXXXXX")
  cp -r "$tests" "$room/tests" && chmod -R u+w "$room" && mkdir "$room/tmp"
  # Some tests look up the host's own address, so they need an address and a route.
  (cd "$room/tests/$suite" && TMPDIR=$room/tmp RESULTS_DIR=$out ETCD_VERIFY=all timeout $((seconds + 30)) \
    "${isolated[@]}" bash -c \
    'ip link set lo up; ip addr add 10.99.0.1/32 dev lo; ip route add default dev lo src 10.99.0.1; exec "$@"' - \
    "$build/$suite.test" -test.run="^$test\$$subtests" -test.v -test.timeout=${seconds}s -bin-dir="$out/bin") >"$log" 2>&1 </dev/null || true
  rm -rf "$room"
  verdict=$(sed -n "s/^--- \(PASS\|FAIL\|SKIP\): $test .*/\1/p" "$log")
  # Some tests delete the data directory without waiting for the server, which writes its log stamp when it stops. Such a
  # test has passed if it reports nothing else.
  local cleanup='TempDir RemoveAll cleanup: .*/member: directory not empty$'
  if grep -q "$cleanup" "$log" && ! grep -qvE "^(=== RUN|--- FAIL|FAIL$)|$cleanup" "$log"; then verdict=PASS; fi
  if [ -n "$subtests" ] && grep -q 'no tests to run' "$log"; then verdict=FAIL; fi
  # The robustness tests must check the watches and the past reads in most of their scenarios.
  if [ "$suite" = robustness ] && [ "$(grep -cE '^ +--- SKIP' "$log")" -gt "$(grep -cE '^ +--- PASS' "$log")" ]; then verdict=FAIL; fi
  echo "${verdict:-FAIL} $suite $test" | tee -a "$out/results"
  # In a skipped scenario, only linearizability was checked.
  [ "$suite" != robustness ] || grep -E '^ +--- (FAIL|SKIP)' "$log" || true
}
export -f one
export out build tests subtests

for suite in ${1:-common e2e robustness}; do
  jobs=${JOBS:-2}
  [ "$suite" != robustness ] || jobs=1
  "$build/$suite.test" -test.list "${pattern%%/*}" | { grep '^Test' | grep -vxFf <(names "left out") || true; } |
    xargs --no-run-if-empty -P "$jobs" -L 1 bash -c "$(declare -p isolated)"'; one "$@"' - "$suite"
done
[ -s "$out/results" ] || { echo "no test matches $pattern"; exit 1; }

failed=$(sed -n 's/^FAIL //p' "$out/results" | grep -vwFf <(names "may fail") || true)
echo "$(grep -c ^PASS "$out/results" || true) passed, $(grep -c ^FAIL "$out/results" || true) failed; logs: $out"
[ -z "$failed" ] || { printf 'must not fail:\n%s\n' "$failed"; exit 1; }
