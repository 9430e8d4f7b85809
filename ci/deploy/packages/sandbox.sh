#!/usr/bin/env bash
# Checks that each kind of path and address works under the unit's sandbox, or that the error names the settings that
# make it work. ci/deploy/packages.sh runs this script on a new machine.
set -euo pipefail
[ -d /run/test/new ] || { echo "this script changes the system, so run it only through ci/deploy/packages.sh" >&2; exit 2; }
cd /tmp
# shellcheck source=ci/deploy/installed.sh
. /run/test/ci/deploy/installed.sh

# configure FLAGS [SETTING...]: prepares a new member with these flags, and with these additions to its unit.
configure() {
  systemctl stop quorate
  rm -rf /var/lib/quorate/*
  printf '%s\n' '[Unit]' StartLimitIntervalSec=0 '[Service]' Restart=no ExecStart= "ExecStart=quorate $1" "${@:2}" \
    >/etc/systemd/system/quorate.service.d/override.conf
  systemctl daemon-reload
  journalctl --sync
  cursor=$(journalctl --lines 1 --output json | jq --raw-output .__CURSOR)
}

has_logged() {
  [[ $(journalctl --after-cursor "$cursor" --identifier quorate --output cat) == *"$1"* ]]
}

restart() {
  timeout 120 systemctl restart quorate
}

# works FLAGS [SETTING...]: checks that a member serves, and that it keeps its data over a restart.
works() {
  configure "$@"
  restart || fail "the member does not start with $*"
  wait_for "a write" quoratectl put kept yes
  restart || fail "the member does not restart with $*"
  expect "the value after a restart with $*" yes "$(quoratectl get kept --print-value-only)"
  echo "ok: the service works with $*"
}

# advises FLAGS TEXT...: checks that the member logs each text.
advises() {
  configure "$1"
  systemctl start --no-block quorate
  local text
  for text in "${@:2}"; do wait_for "the advice $text for $1" has_logged "$text"; done
}

# needs FLAGS SETTING...: checks that the member asks for the settings, and works with them. It need not name their paths.
needs() {
  local settings=("${@:2}")
  advises "$1" "${settings[@]%%/*}"
  works "$@"
}

dpkg --no-triggers --install /run/test/old/*.deb >package.log
mkdir /etc/systemd/system/quorate.service.d
# A flag and its variable cannot both be set.
: >/etc/quorate/quorate.conf
own_data=UnsetEnvironment=ETCD_DATA_DIR
install -d -m 700 -o quorate /mnt/fast /srv/quorate /usr/local/quorate /home/quorate

works "--data-dir=/srv/quorate/data --wal-dir=/mnt/fast/wal --audit-log=/srv/quorate/audit --log-outputs=/srv/quorate/log" $own_data
works "--data-dir=/var/tmp/data --listen-metrics-urls=unix:///tmp/metrics --log-outputs=systemd/journal" $own_data
wait_for "the socket in /tmp" curl --fail --unix-socket /tmp/metrics http://localhost/health

# The member advertises the address of the interface that has the default route. This route ends at the site's switch.
ip route add default dev eth0
works --listen-peer-urls=http://0.0.0.0:2380
[[ $(quoratectl member list) == *http://10.0.0.1:2380* ]] || fail "the member did not detect its address"
ip route delete default

needs --wal-dir=/usr/local/quorate/wal ReadWritePaths=/usr/local/quorate
needs --archive=/usr/local/quorate/archive ReadWritePaths=/usr/local/quorate
needs --wal-dir=/home/quorate/wal ProtectHome=no
needs --listen-metrics-urls=http://127.0.0.1:81 {AmbientCapabilities,CapabilityBoundingSet}=CAP_NET_BIND_SERVICE
needs --listen-metrics-urls=unix:///run/quorate/metrics RuntimeDirectory=quorate
for flag in audit-log log-outputs; do
  advises --$flag=/dev/stdout LogsDirectory=quorate
  rm -rf /var/log/quorate
  needs --$flag=/var/log/quorate/log LogsDirectory=quorate
done
advises --config-file=/root/quorate.yaml ProtectHome=no
advises "--listen-metrics-urls=https://127.0.0.1:2381 --cert-file=/home/quorate/crt --key-file=/home/quorate/key" ProtectHome=no
advises --auth-token=jwt,sign-method=RS256,priv-key=/home/quorate/key ProtectHome=no
advises "--archive=s3://bucket?endpoint=http://127.0.0.1:9000 --archive-credentials-file=/root/keys" ProtectHome=no
advises --memory-mlock LimitMEMLOCK=infinity

archive=/mnt/quorate-archive
mkdir $archive
for fault in stale hung; do
  # Only the first start needs the archive.
  works --archive=$archive
  systemctl stop quorate
  python3 /run/test/ci/deploy/packages/dead_mount.py $archive $fault &
  wait_for "the $fault mount" grep "^dead $archive " /proc/mounts
  restart || fail "the member does not start with a $fault archive mount"
  wait_for "a write" quoratectl put kept still
  kill $!
  umount --lazy --no-canonicalize $archive
  mount -t tmpfs -o uid=quorate,mode=700 tmpfs $archive
  wait_for "the archive on the new mount" quoratectl archive export $archive $fault.db
  umount --lazy $archive
  echo "ok: the service starts with a $fault archive mount, and archives once that is replaced"
done
