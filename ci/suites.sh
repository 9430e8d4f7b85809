#!/usr/bin/env bash
# etcd's own black-box tests, as its Go modules publish them, against our server and etcd's command lines.
#   ci/suites.sh                     both suites, common and e2e: about an hour
#   ci/suites.sh e2e '^TestCtlV3Get'   those of one suite whose names match
# QUORATE_BIN: the server; CTL: another command line, which also poses as etcdutl; SUITES_OUT: where the logs go.
# JOBS: tests that run at once (default 2); most of their time they wait.
# Every test runs alone in network and process namespaces of its own, so fixed ports cannot collide: this needs root.
# Fails if a test fails that ci/suites.txt does not name.
set -euo pipefail
cd "$(dirname "$0")/.."

target=${CARGO_TARGET_DIR:-target}
case $target in /*) ;; *) target=$PWD/$target ;; esac
lists=$PWD/ci/suites.txt
build=$target/etcd-3.7 out=${SUITES_OUT:-$target/suites}
export GOFLAGS=-mod=readonly CGO_ENABLED=0
[ "$(id -u)" = 0 ] && command -v go >/dev/null || {
  echo "skipped: this needs root, for namespaces, and Go"
  [ "${QUORATE_CI:-}" != 1 ]
  exit
}

if [ -z "${QUORATE_BIN:-}" ]; then
  cargo build --release --locked --bin quorate
  QUORATE_BIN=$target/release/quorate
fi
mkdir -p "$build"
tools=$(ci/etcd.sh 3.7 etcdctl etcdutl)
(
  cd ci/etcd-3.7
  go test -c -o "$build/e2e.test" go.etcd.io/etcd/tests/v3/e2e
  go test -c -tags e2e -o "$build/common.test" go.etcd.io/etcd/tests/v3/common
)
tests=$(cd ci/etcd-3.7 && go list -m -f '{{.Dir}}' go.etcd.io/etcd/tests/v3)

rm -rf "$out" && mkdir -p "$out/bin"
ln -s "$(realpath "$QUORATE_BIN")" "$out/bin/etcd"
ln -s "$(realpath "${CTL:-$tools/etcdctl}")" "$out/bin/etcdctl"
ln -s "$(realpath "${CTL:-$tools/etcdutl}")" "$out/bin/etcdutl"
# The names in the sections of ci/suites.txt with this title.
names() { awk -v section="[$1]" '/^\[/ { is_in = index($0, section) == 1 } is_in && /^Test/' "$lists"; }

# one SUITE TEST: runs it in a folder of its own, and prints what became of it.
one() {
  local suite=$1 test=$2 room verdict
  local log=$out/$suite.$test.log
  room=$(mktemp -d "$out/room.XXXXXX")
  cp -r "$tests" "$room/tests" && chmod -R u+w "$room" && mkdir "$room/tmp"
  # The address and the route are for tests that ask for the host's own address.
  (cd "$room/tests/$suite" && TMPDIR=$room/tmp ETCD_VERIFY=all timeout 180 \
    unshare --net --pid --fork --kill-child --mount-proc bash -c \
    'ip link set lo up; ip addr add 10.99.0.1/32 dev lo; ip route add default dev lo src 10.99.0.1; exec "$@"' - \
    "$build/$suite.test" -test.run="^$test\$" -test.v -test.timeout=150s -bin-dir="$out/bin") >"$log" 2>&1 </dev/null || true
  rm -rf "$room"
  verdict=$(sed -n "s/^--- \(PASS\|FAIL\|SKIP\): $test .*/\1/p" "$log")
  echo "${verdict:-FAIL} $suite $test" | tee -a "$out/results"
}
export -f one
export out build tests

for suite in ${1:-common e2e}; do
  "$build/$suite.test" -test.list "${2:-.}" | grep '^Test' | grep -vxFf <(names "left out") | sed "s/^/$suite /"
done | xargs -P "${JOBS:-2}" -L 1 bash -c 'one "$@"' -

failed=$(sed -n 's/^FAIL //p' "$out/results" | grep -vwFf <(names "may fail") || true)
echo "$(grep -c ^PASS "$out/results" || true) passed, $(grep -c ^FAIL "$out/results" || true) failed; logs: $out"
[ -z "$failed" ] || { printf 'must not fail:\n%s\n' "$failed"; exit 1; }
