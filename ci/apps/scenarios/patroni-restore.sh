# shellcheck shell=bash
# Restores a backup from before a switchover, so the restored leader key names the present standby. There must never be two
# primaries, no committed row may be lost, and Patroni must still fail over afterwards.
. ci/apps/scenarios/patroni-common.sh
. ci/apps/scenarios/common.sh

is_primary() { prints f sql "127.0.0.1$1" 'SELECT pg_is_in_recovery()'; }

# Asking pg1 first and last rules out that the role has only moved between two of the queries.
insert_into_only_primary() {
  if is_primary 1 && is_primary 2 && is_primary 1; then
    echo "both nodes are primaries"
    return 2
  fi
  insert "$1"
}

start_nodes patroni
start_traffic insert_into_only_primary
await_traffic "before the backup"
check "the backup cannot be saved" quoratectl snapshot save backup.db
check "Patroni cannot switch over" patronictl --config-file pg1.yml switchover --candidate pg2 --force
await "pg1 does not follow pg2" prints 'pg1 sync_standby 2, pg2 leader 2' roles 2
await_traffic "after the switchover"

check "the restore has failed" quoratectl restore backup.db --yes
for node in 1 2; do
  await "pg$node does not report pg1 as the only primary" prints 'pg1 leader 3, pg2 sync_standby 3' roles $node
done
await_traffic "after the restore"
check "there were two primaries" no_reply_was_wrong
check "the restore lost a committed row" has_every_row 1
echo "ok: after a restore, the leader of the backup is the only primary, and has every committed row"

crash pg1
await "pg2 is not promoted" prints 'pg2 leader 4' roles 2
await_traffic "after the failover"
stop_traffic
check "the failover lost a committed row" has_every_row 2
echo "ok: after a restore, the standby still replaces a crashed primary"
