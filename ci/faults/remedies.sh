#!/usr/bin/env bash
# Follows the remedies of the refusals that need a name server, fixed ports, mounts or an unprivileged user, or whose
# command keeps running. cli/tests/cluster/remedies.txt has the other refusals of quoratectl.
set -euo pipefail
cd "$(dirname "$(realpath "$0")")/../.."
if [ "${1:-}" != --inside ]; then
  . ci/lib/needs.sh
  need quorate quoratectl namespaces age etcd-3.7
  tmp=$(mktemp -d)
  trap 'rm -rf "$tmp"' EXIT
  ln -s "$QUORATE_BIN" "$tmp/quorate"
  ln -s "$QUORATECTL_BIN" "$tmp/quoratectl"
  ln -s "$etcds/3.7/etcdutl" "$tmp/etcdutl"
  timeout --foreground --signal KILL 600 "${isolated[@]}" ci/faults/remedies.sh --inside "$tmp"
  exit
fi
ip link set lo up
PYTHONPATH=ci/faults python3 - <<'END' &
import signal
from network_services import NameServer
NameServer("127.0.0.1").records = {
    "_etcd-client._tcp.test": ["db-0.test:2379"],
    "_etcd-client-eu._tcp.test": ["db-0.test:2379"],
    "_etcd-server._tcp.test": ["db-0.test:2380"],
    "db-0.test": ["127.0.0.1"],
    "db-1.test": ["127.0.0.2"],
}
signal.pause()
END
samples=$PWD/node/tests/etcd
cd "$2"
unset "${!ETCD@}"
export PATH=$PWD:$PATH QUORATECTL_CONFIG_DIR=$PWD/contexts
echo 'nameserver 127.0.0.1' >resolv.conf
mount --bind resolv.conf /etc/resolv.conf

fail() {
  echo "FAILED: $1"
  tail -n 5 out
  exit 1
}

# eventually COMMAND...: repeats the command until it succeeds.
eventually() {
  local deadline=$((SECONDS + 60))
  until "$@" >attempt 2>&1; do
    [ $SECONDS -lt $deadline ] || fail "$* does not succeed: $(cat attempt)"
    sleep 0.05
  done
}

# start PATTERN COMMAND...: starts the command, and waits until its output matches the Perl pattern.
start() {
  rm -f out
  "${@:2}" >out 2>&1 &
  pid=$!
  eventually grep -qP -- "$1" out
}

# stop [PID]: stops the command that was started last, unless it has exited.
stop() {
  kill "${1:-$pid}" 2>/dev/null || true
  wait "${1:-$pid}" || true
}

# refuses PATTERN COMMAND...: checks the refusal of a command that exits or waits. Sets `refused` to the command, and
# `remedy` to the words that the pattern matches, which start after any \K.
refuses() {
  start "$@"
  stop
  refused=("${@:2}")
  read -ra remedy < <(grep -oP -- "$1" out)
  echo "following: ${remedy[*]}"
}

succeeds() { "$@" >out 2>&1 || fail "$* fails"; }
member() { start 'ready to serve client requests' "$@"; }
serves() { member "$@" && stop; }
# quoratectl prints hints only on a terminal.
on_terminal() { SHELL=$BASH script -qec "${*@Q}" /dev/null; }
has_value() { [ "$(quoratectl get "$1" --print-value-only)" = "$2" ]; }

eventually getent hosts db-0.test
succeeds quoratectl cert create pki db=db-0.test,db-1.test --client root
ca=pki/ca/ca.crt

# File permissions. Without its capabilities, root is subject to them.
user=(setpriv --bounding-set=-all --inh-caps=-all)
mkdir -m 500 closed
refuses 'Create \K\S+(?= if necessary)' "${user[@]}" quorate --data-dir closed/data
mkdir "${remedy[0]}"
serves "${refused[@]}"
chmod -R u-w closed/data
refuses 'Create \K\S+(?= if necessary, and make all files in it writable)' "${refused[@]}"
chmod -R u+w "${remedy[0]}"
serves "${refused[@]}"
refuses 'In \K\S+(?=, use a port above 1023)' "${refused[@]}" --listen-metrics-urls http://127.0.0.1:81
serves "${refused[@]}" "${remedy[0]}" http://127.0.0.1:1024
refuses 'In \K\S+(?=, .* a socket in a directory that this user can write)' "${refused[@]}" --listen-metrics-urls "unix://$PWD/closed/metrics"
serves "${refused[@]}" "${remedy[0]}" "unix://$PWD/metrics"
refuses 'belongs to this user' "${user[@]}" quoratectl archive check closed
chmod u+w closed
succeeds "${refused[@]}"
mkdir disk
mount -t tmpfs -o ro tmpfs disk
refuses 'Make the file system of \K\S+(?= writable)' quorate --data-dir disk
mount -o remount,rw "${remedy[0]}"
serves "${refused[@]}"

# Discovery by a member
discovering=(quorate --data-dir discovered --initial-advertise-peer-urls http://db-0.test:2380)
refuses 'Choose one of .* or \W*\K[a-z-]+' "${discovering[@]}" --discovery-srv test --initial-cluster default=http://db-0.test:2380
member "${discovering[@]}" "--${remedy[0]}" test
server=$pid

# The TCP gateway, in front of that member
gateway=(quorate gateway start --listen-addr 127.0.0.1:23790)
for flags in "--trusted-ca-file=$ca" "--trusted-ca-file=$ca --discovery-srv=test --insecure-discovery" --endpoints=root:pw@db-0.test:2379; do
  read -ra flags <<<"$flags"
  refuses '--trusted-ca-file(?= .*: remove it)|--endpoints(?= takes no credentials)' "${gateway[@]}" "${flags[@]}"
  start 'ready to proxy' "${gateway[@]}" --endpoints=db-0.test:2379 "${flags[@]:1}"
  succeeds quoratectl --endpoints 127.0.0.1:23790 put a/key value
  stop
done

# make-mirror, within that member
mirrors() {
  "${@:2}" >out 2>&1 &
  pid=$!
  eventually has_value "$1" value
  stop
}
mirror=(quoratectl make-mirror --prefix a/)
refuses 'choose one' "${mirror[@]}" db-0.test:2379 --dest-prefix b/ --no-dest-prefix
mirrors b/key "${mirror[@]}" db-0.test:2379 --dest-prefix b/
refuses 'use a \K\S+(?= that does not begin with --prefix)' "${mirror[@]}" db-0.test:2379
mirrors c/key "${refused[@]}" "${remedy[0]}" c/
succeeds quoratectl put d/key other
refuses 'To confirm, add \K\S+' "${mirror[@]}" db-0.test:2379 --dest-prefix d/
mirrors d/key "${refused[@]}" "${remedy[@]}"
refuses 'allow that with \K\S+' "${mirror[@]}" http://db-0.test:2379 --dest-prefix e/ --dest-cacert $ca
mirrors e/key "${refused[@]}" "${remedy[@]}"
succeeds quoratectl compaction 4
refuses 'Omit --rev' on_terminal "${mirror[@]}" db-0.test:2379 --dest-prefix f/ --rev 2
mirrors f/key "${mirror[@]}" db-0.test:2379 --dest-prefix f/

# Discovery by quoratectl
refuses 'allow that with \K\S+' quoratectl get a/key --discovery-srv test --cacert $ca
succeeds "${refused[@]}" "${remedy[@]}"
succeeds quoratectl context set dns --discovery-srv test
succeeds quoratectl context use dns
refuses 'add \K--discovery-srv(?=, or)' quoratectl get a/key --discovery-srv-name eu
succeeds "${refused[@]}" "${remedy[@]}" test
refuses 'or \K--context \S+' "${refused[@]}"
succeeds "${refused[@]}" "${remedy[@]}"
rm -r contexts

# Refusals that concern a login
succeeds quoratectl user add root:pw
succeeds quoratectl auth enable
refuses 'in plain text, add \K\S+' quoratectl get a/key --discovery-srv test --cacert $ca --user root:pw
succeeds "${refused[@]}" "${remedy[@]}"
export ETCDCTL_USER=root:pw
refuses 'must not name a user: pass \K\S+' "${mirror[@]}" root:pw@db-0.test:2379
mirrors g/key "${mirror[@]}" db-0.test:2379 --dest-prefix g/ "${remedy[@]}" root:pw
refuses '\S+(?= NAME at the destination)' on_terminal "${mirror[@]}" db-0.test:2379 --dest-prefix h/
mirrors h/key "${refused[@]:1}" "${remedy[@]}" root:pw
refuses '\S+(?= at the destination)' on_terminal "${mirror[@]}" db-0.test:2379 --dest-prefix i/ --dest-user root --dest-password wrong
mirrors i/key "${refused[@]:1}" "${remedy[@]}" pw
unset ETCDCTL_USER
succeeds quoratectl snapshot save backup.db --user root:pw
stop "$server"

# converting NUMBER: runs a member on the directory of etcd's member with this number.
converting() {
  local url=http://127.0.0.1:39$1
  exec quorate --name "m$1" --data-dir "m$1" --{listen,advertise}-client-urls="${url}0" --initial-cluster-token released \
    --{listen,initial-advertise}-peer-urls="${url}1" --initial-cluster "$peers" "${@:2}"
}
peers=m1=http://127.0.0.1:3911,m2=http://127.0.0.1:3921,m3=http://127.0.0.1:3931
tar -xf "$samples/etcd-3.7.1-three.tar.xz" --no-same-owner
converting 2 2>m2.log &
others=($!)
converting 3 2>m3.log &
others+=($!)
serves converting 1
mv m1/member quorate-member
mv m1/member.etcd m1/member
refuses 'To join that cluster, move \K\S+ out of the data directory and start with [^.]+' converting 1
mv "${remedy[0]}" etcd-member
serves "${refused[@]}" "${remedy[@]: -2}"
for other in "${others[@]}"; do stop "$other"; done

rm -r m1
peers=${peers%%,*}
tar -xf "$samples/etcd-3.7.1.tar.xz" --no-same-owner
mv m1/member/wal wal
refuses 'or \K\S+(?= to another command)' quoratectl get /leased --snapshot m1
succeeds quoratectl snapshot status "${remedy[0]}"
refuses 'To read it anyway, add \K\S+' quoratectl get /leased --snapshot "${remedy[0]}"
succeeds "${refused[@]}" "${remedy[@]}"
refuses "log in \K[^,]+(?=.* link that path to the log)" quoratectl get /leased --snapshot m1
ln -s "$PWD/wal" "${remedy[0]}"
succeeds "${refused[@]}"
rm "${remedy[0]}"
refuses 'start quorate on it to convert it' quoratectl survivor report m1
member converting 1 --wal-dir wal
succeeds quoratectl --endpoints 127.0.0.1:3910 put later value
stop
succeeds "${refused[@]}"
rm -r m1/member
mv m1/member.etcd m1/member
refuses 'remove the marker file \K[\w/.-]+' converting 1 --wal-dir wal
rm "${remedy[0]}"
refuses 'move the \*.wal files without a dash in their names out of --wal-dir' "${refused[@]}"
find wal -name '*.wal' ! -name '*-*' -delete
serves "${refused[@]}"
rm -r m1
succeeds etcdutl snapshot restore backup.db --data-dir m1 --name m1 --initial-cluster "$peers" --initial-advertise-peer-urls "${peers#*=}"
refuses 'move all files out of --wal-dir' "${refused[@]}"
rm wal/*
serves "${refused[@]}"

# The settings of the archive
archiving=(quorate --data-dir original --archive archive)
for flag in --archive-{interval,base-interval,retention}; do
  refuses "$flag must be .* for example \K\w+" "${archiving[@]}" "$flag=1ms"
  serves "${archiving[@]}" "$flag=${remedy[0]}"
done
ETCD_ARCHIVE=archive refuses 'write the place as \K[a-z:/]+' quorate --data-dir original
ETCD_ARCHIVE=${remedy[0]}${PWD#/}/archive member "${refused[@]}"
succeeds quoratectl archive base
stop
touch unreadable
refuses 'add \K\S+(?= if the cluster is lost)' quorate --data-dir lost --archive unreadable
serves "${refused[@]}" "${remedy[@]}"
refuses 'omit --archive for the first start' quorate --data-dir empty --archive unreadable
serves quorate --data-dir empty
serves "${refused[@]}"

# The keys of the archive
succeeds age-keygen -o key
encrypting=(quorate --data-dir secret --archive encrypted)
refuses 'public key, which .\Kage-keygen -y' "${encrypting[@]}" --archive-recipients "$(tail -n 1 key)"
public=$("${remedy[@]}" key)
refuses 'pass a key' "${encrypting[@]}" --archive-recipients=
serves "${refused[@]}" --archive-recipients "$public"
refuses 'pass it in \K\S+' env ETCD_ARCHIVE_RECIPIENT="$public" "${encrypting[@]}"
serves "${refused[@]}" "${remedy[@]}" "$public"
refuses 'needs \K--archive(?=, or nothing is backed up)' quorate --data-dir secret --archive-recipients "$public"
member "${refused[@]}" "${remedy[@]}" encrypted
succeeds quoratectl archive base
stop
verify=(quoratectl archive verify encrypted --archive-identity-file)
refuses 'takes the name of a file' "${verify[@]}" "$(tail -n 1 key)"
succeeds "${verify[@]}" key
age --recipient "$public" --output key.age key
refuses 'decrypt it with .\Kage --decrypt' "${verify[@]}" key.age
succeeds "${verify[@]}" <("${remedy[@]}" --identity key key.age)

# A fork. Each copy writes to its own copy of the archive, so that neither notices the other.
cp -a original copy
cp -a archive forked
for pair in original:archive copy:forked; do
  member quorate --data-dir "${pair%:*}" --archive "${pair#*:}"
  succeeds quoratectl put writer "$pair"
  stop
done
cp -an archive/. forked
for choice in with or; do
  refuses "$choice \K--writer \w+" quoratectl archive export forked $choice.db
  succeeds quoratectl archive list forked "${remedy[@]}"
  succeeds "${refused[@]}" "${remedy[@]}"
done
rm -r disk/*
mount -o remount,size=4k disk
TMPDIR=$PWD/disk refuses 'set \K\S+(?= to move it)' quoratectl archive verify archive
succeeds env "${remedy[0]}=$PWD" "${refused[@]}"

# A gap, because the member drops entries while it has no archive
member quorate --data-dir original --snapshot-count 1 --snapshot-catchup-entries 1
for value in {1..5}; do succeeds quoratectl put unarchived "$value"; done
stop
member "${archiving[@]}"
succeeds quoratectl archive base
stop
refuses 'To accept such gaps, pass \K[a-z-]+' quoratectl archive verify archive
succeeds "${refused[@]}" "${remedy[@]}"

# pod NUMBER VOLUME: runs the command of the chart's pod. Files stand for its two ConfigMaps.
pod() {
  local address=127.0.0.$(($1 + 1)) pair=pki/members/db
  exec quoratectl kubernetes start "db-$1" --domain test --data-dir "$2/quorate" --bootstrap-dir . --cluster-id-file id \
    --cacert $ca -- quorate --listen-client-urls "https://$address:2379" --listen-peer-urls "https://$address:2380" \
    --cert-file $pair/server.crt --key-file $pair/server.key \
    --peer-cert-file $pair/peer.crt --peer-key-file $pair/peer.key --peer-trusted-ca-file $pair/peer-ca.crt
}
ctl=(quoratectl --endpoints https://db-0.test:2379 --cacert "$ca")
echo yes >state
refuses 'state: it must be .\K\w+' pod 0 foreign
echo "${remedy[0]}" >state
serves "${refused[@]}"
echo 1 >id
refuses "delete all of the members' volumes and the ConfigMap db-cluster" pod 0 first
rm -rf first id
member "${refused[@]}"
succeeds "${ctl[@]}" member add db-1 --learner --peer-urls https://db-1.test:2380
refuses 'delete this pod and its PersistentVolumeClaim' pod 1 foreign
rm -r foreign
serves "${refused[@]}"
refuses 'redirect the output to a file' on_terminal quoratectl kubernetes download backup.db
"${refused[@]:1}" >downloaded.db
cmp backup.db downloaded.db

# This comes last, because it makes the test's own directory read-only.
mount -o remount,size=1g disk
for directory in /var/tmp /tmp /dev/shm; do mount --rbind -o ro $directory $directory; done
refuses 'no temporary directory is writable: set \K\S+' env -u TMPDIR quoratectl snapshot status original
succeeds env "${remedy[0]}=$PWD/disk" quoratectl snapshot status original
echo "ok: all remedies work"
