#!/usr/bin/env bash
# Runs a command in a site: private namespaces without a route out, in which ci/lib/machines.py can boot machines.
#   ci/lib/machines/site.sh SECONDS COMMAND...
# All machines, mounts and cgroups go away when the command exits, the time runs out, or this script is interrupted.
set -euo pipefail
[ $# -gt 1 ] || { echo "usage: ci/lib/machines/site.sh SECONDS COMMAND..." >&2; exit 2; }

tree=$(findmnt --noheadings --first-only --types cgroup2 --output TARGET) ||
  { echo "systemd needs a cgroup2 file system, but none is mounted" >&2; exit 2; }
group=$(mktemp -d -p "$tree$(sed -n 's/^0:://p' /proc/self/cgroup)" quorate-site.XXXXXX)
chmod 755 "$group"

remove() {
  trap '' INT TERM HUP
  disown -a
  echo 1 >"$group/cgroup.kill"
  for _ in {1..300}; do
    grep -q 'populated 1' "$group/cgroup.events" || break
    sleep 0.1
  done
  find "$group" -depth -type d -delete
}
trap remove EXIT

(
  echo 0 >"$group/cgroup.procs"
  # The shell stays process 1, so that it reaps orphans. It sees only the site's own cgroups.
  QUORATE_SITE=1 exec timeout --foreground --signal KILL "$1" \
    unshare --cgroup --net --mount --pid --fork --kill-child --mount-proc \
    bash -ec 'mount -t tmpfs tmpfs /sys/fs/cgroup; mount -t cgroup2 cgroup2 /sys/fs/cgroup; "$@"; exit' - "${@:2}"
) &
wait $!
