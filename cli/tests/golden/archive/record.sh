#!/usr/bin/env bash
# Records a golden archive with the quorate and quoratectl in PATH. Usage: record.sh >format-N.tar.xz
#
# Every later version must read the existing files, so add a file for a new format, and never replace one. The file is a
# tarball because the names of the objects are too long for a package. It contains:
#   archive/  the objects, from two runs of one member
#   states    the member's own keys and values at each revision, one line each, starting at revision 1
#   times     some revisions, each with a time at which it was the current one
set -euo pipefail

work=$(mktemp -d)
trap 'jobs -p | xargs -r kill; wait; rm -rf "$work"' EXIT
cd "$work"
exec 3>&1 >&2
export ETCDCTL_ENDPOINTS=http://127.0.0.1:23791

start() {
  timeout 120 quorate --archive "$work/archive" --archive-base-interval 12s --enable-v2 --bcrypt-cost 4 \
    --listen-client-urls "$ETCDCTL_ENDPOINTS" --advertise-client-urls "$ETCDCTL_ENDPOINTS" \
    --listen-peer-urls http://127.0.0.1:23801 --log-level warn &
  quoratectl endpoint health --dial-timeout 30s --command-timeout 30s
  sleep 3
}

stop() {
  kill $!
  wait $! || true
}

# Records the new states and the time, and waits for the end of the segment.
recorded=0
pause() {
  local current
  current=$(quoratectl get a -w json | jq .header.revision)
  while ((recorded < current)); do
    recorded=$((recorded + 1))
    quoratectl get '' --prefix --rev "$recorded" | paste -sd ' ' >>states
  done
  echo "$current $(date -u +%FT%T.%6NZ)" >>./times
  sleep 5
}

grant() {
  quoratectl lease grant "$1" | cut -d ' ' -f 2
}

start
quoratectl put a 1
quoratectl put b 2
printf 'value("a") = "1"\n\nput a 3\nput c 4\ndel b\n\n\n' | quoratectl txn
pause
quoratectl put held 5 --lease "$(grant 100000)"
ETCDCTL_API=2 quoratectl set /old/key v2-value
pause
# The restart renews both leases at the same moment, so that they expire together.
quoratectl put short/1 6 --lease "$(grant 4)"
quoratectl put short/2 7 --lease "$(grant 4)"
stop
start
sleep 5
pause
quoratectl compaction 6
quoratectl user add root:golden
quoratectl user grant-role root root
quoratectl auth enable
export ETCDCTL_USER=root:golden
quoratectl put b 8
pause
quoratectl del a c
pause
quoratectl put z 9
quoratectl get '' --prefix | paste -sd ' ' >>states
stop
tar -cJ --sort=name --owner=0 --group=0 --numeric-owner archive states times >&3
