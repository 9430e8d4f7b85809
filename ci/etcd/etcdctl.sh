#!/usr/bin/env bash
# Runs the real etcdctl against three Quorate members. Each line of ci/etcd/etcdctl.steps must print the output that was
# recorded from etcd in ci/etcd/etcdctl-3.x.expected.
#   ci/etcd/etcdctl.sh                         tests a release build of Quorate
#   ci/etcd/etcdctl.sh --record PATH/etcd      runs the steps against three etcd members and rewrites ci/etcd/etcdctl-3.x.expected
#   ETCDCTL=path: use only this etcdctl, version 3.4 or 3.5. By default, both versions are used. A missing version is
#   skipped, unless QUORATE_CI=1 or CI=true is set, in which case ci/lib/etcd.sh provides it.
#   CHECK_PERF=1: also run `etcdctl check perf`, which takes a minute
set -euo pipefail
cd "$(dirname "$(realpath "$0")")/../.."
. ci/lib/needs.sh

record=
[ "${1:-}" = --record ] && record=$2

# --- choose the etcdctl versions -------------------------------------------------------------------------------------
# Capture the whole output first. A reader that exits after the first line would kill etcdctl with SIGPIPE.
is() { [ -n "$2" ] && [[ $("$2" version 2>/dev/null) == "etcdctl version: $1."* ]]; }
if [ -z "${ETCDCTL:-}" ]; then
  may_fetch=
  if [ "${QUORATE_CI:-}" = 1 ] || [ "${CI:-}" = true ]; then may_fetch=1; fi

  old=$(command -v etcdctl || true)
  is 3.4 "$old" || old=$etcds/3.4/etcdctl
  if [ -n "$may_fetch" ] && ! is 3.4 "$old"; then
    old=$(ci/lib/etcd.sh 3.4 etcdctl)/etcdctl
  fi
  new=${QUORATE_ETCD:-$etcds/3.5}/etcdctl
  if [ -n "$may_fetch" ] && ! is 3.5 "$new"; then
    new=$(ci/lib/etcd.sh 3.5 etcdctl)/etcdctl
  fi
  result=0
  for etcdctl in "3.4 $old" "3.5 $new"; do
    if is "${etcdctl%% *}" "${etcdctl#* }"; then
      ETCDCTL=${etcdctl#* } ci/etcd/etcdctl.sh "$@" || result=1
    else
      echo "skipped: etcdctl ${etcdctl%% *} is not installed"
      [ "${QUORATE_CI:-}" != 1 ] || result=1
    fi
  done
  exit $result
fi
etcdctl=$ETCDCTL
version=$("$etcdctl" version | sed -n 's/^etcdctl version: \(3\.[0-9]*\)\..*/\1/p')
recorded=ci/etcd/etcdctl-$version.expected

# --- three members ---------------------------------------------------------------------------------------------------
if [ -n "$record" ]; then
  server=$record
else
  need quorate
  server=$QUORATE_BIN
fi
. ci/lib/members.sh
three_members "$server" smoke "${ETCDCTL_PORT:-}" --log-level info

# --- helpers for the steps -------------------------------------------------------------------------------------------
E1=127.0.0.1:$port E2=127.0.0.1:$((port + 2)) E3=127.0.0.1:$((port + 4))
ctl() { ETCDCTL_API=3 ETCDCTL_ENDPOINTS=${ENDPOINTS:-$E1,$E2,$E3} "$etcdctl" "$@"; }
ctl1() { ENDPOINTS=$E1 ctl "$@"; }
ctl2() { ENDPOINTS=$E2 ctl "$@"; }
ctl3() { ENDPOINTS=$E3 ctl "$@"; }

# watching LINES WATCH COMMANDS: runs WATCH, then COMMANDS; interrupts WATCH once it has printed LINES, and prints them.
watching() {
  local out pid
  out=$(mktemp "$tmp/watch.XXXXXX")
  # Use a separate process group, so that the interrupt reaches all processes of the watch.
  set -m
  (eval "$2") >"$out" 2>&1 &
  pid=$!
  set +m
  sleep 1
  eval "$3" >/dev/null
  for _ in $(seq 100); do
    [ "$(wc -l <"$out")" -ge "$1" ] && break
    kill -0 $pid 2>/dev/null || break
    sleep 0.1
  done
  sleep 0.3
  kill -INT -- -$pid 2>/dev/null
  for _ in $(seq 30); do
    kill -0 -- -$pid 2>/dev/null || break
    sleep 0.1
  done
  kill -KILL -- -$pid 2>/dev/null
  wait $pid 2>/dev/null
  cat "$out"
}

# eventually_empty COMMAND: repeats COMMAND until it prints nothing.
eventually_empty() {
  for _ in $(seq 100); do
    [ -z "$("$@")" ] && echo empty && return
    sleep 0.2
  done
  echo "still there: $("$@")"
}

# Removes the values that differ between clusters: IDs, addresses, times and log lines.
normalise() {
  sed -E -e '/^\{"level":/d' \
    -e 's/"(cluster_id|member_id|raft_term|ID|leader|lease|id)":[0-9]+/"\1":N/g; s/"took":"[^"]*"/"took":T/' \
    -e 's/"(ClusterID|MemberID|RaftTerm|ID|Lease|Leader|TTL)" : [1-9][0-9]*/"\1" : N/' \
    -e 's/ +[0-9a-f]{12,16}( |$)/ ID\1/g; s/[0-9a-f]{16}/ID/g; s/^[0-9a-f]{12,15},/ID,/' \
    -e 's/took = [0-9.]+(µs|ms|s)/took = T/; s/remaining\([0-9]+s\)/remaining(N)/' \
    -e "s/127\.0\.0\.1:$port/E1/g; s/127\.0\.0\.1:$((port + 2))/E2/g; s/127\.0\.0\.1:$((port + 4))/E3/g" \
    -e "s/127\.0\.0\.1:$((port + 1))/P1/g; s/127\.0\.0\.1:$((port + 3))/P2/g; s/127\.0\.0\.1:$((port + 5))/P3/g"
}

# Normalizes a status table by removing its numbers and spaces, and sorting its rows.
shape() {
  sed -E 's/127\.0\.0\.1:[0-9]+/EP/; s/\| +[0-9a-f]{12,16} +\|/| ID |/; s/\| +[0-9.]+ +\|/| V |/; s/[0-9.]+ [kMG]?B/S/; s/\| +[0-9]+ \|/| N |/g; s/\| +[0-9]+ \|/| N |/g; s/-+/-/g; s/ +/ /g' |
    awk 'NR <= 3 || /^\+/ { print; next } { print | "sort" } END { close("sort") }'
}

# --- the steps -------------------------------------------------------------------------------------------------------
mkdir "$tmp/actual" "$tmp/expected"
number=0 passed=0 failed=0
set +e
if [ -z "$record" ]; then
  awk -v dir="$tmp/expected" '/^\$ / { number++ } { print > sprintf("%s/%03d", dir, number) }' "$recorded"
fi
while IFS= read -r line <&3; do
  # A line that begins with a version is for that etcdctl only.
  case $line in
    '' | '#'*) continue ;;
    "$version "*) line=${line#* } ;;
    3.[0-9]*) continue ;;
  esac
  number=$((number + 1))
  name=$(printf '%03d' $number)
  # Run the step in this shell, so that later steps can use its variables.
  eval "$line" >"$tmp/raw" 2>&1 </dev/null
  code=$?
  { printf '$ %s\n' "$line"; normalise <"$tmp/raw"; printf '[exit %d]\n' $code; } >"$tmp/actual/$name"
  if [ -n "$record" ]; then
    cat "$tmp/actual/$name"
  elif diff -u "$tmp/expected/$name" "$tmp/actual/$name" >"$tmp/diff" 2>&1; then
    passed=$((passed + 1))
  else
    failed=$((failed + 1))
    echo "FAILED: $line"
    tail -n +3 "$tmp/diff" | head -n 40
  fi
done 3<ci/etcd/etcdctl.steps

if [ -n "$record" ]; then
  cat "$tmp"/actual/* >"$recorded"
  echo "recorded $number steps of etcdctl $version"
  exit
fi
if [ "${CHECK_PERF:-}" = 1 ]; then
  if ctl check perf 2>/dev/null | tee "$tmp/perf" && [ "$(tail -n 1 "$tmp/perf")" = PASS ]; then
    passed=$((passed + 1))
  else
    echo "FAILED: check perf"
    failed=$((failed + 1))
  fi
fi
if [ $failed -gt 0 ]; then
  tail -n 5 "$tmp"/m*.log
fi
echo "etcdctl $version: $passed passed, $failed failed"
[ $failed -eq 0 ] && [ $passed -gt 0 ]
