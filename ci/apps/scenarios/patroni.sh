# shellcheck shell=bash
# Patroni holds its leader lock with a lease. Losing a member must not disturb PostgreSQL, and losing the primary must
# lead to a failover that keeps every committed row.
. ci/apps/scenarios/patroni-common.sh
. ci/apps/scenarios/common.sh

# Prints the leader key with its revisions and lease, which change if the lock is ever lost.
leader_key() { "$client" --endpoints "$endpoints" get /service/demo/leader --write-out json | jq -c '.kvs[0]'; }

start_nodes patroni
lock=$(leader_key) started=$(started_at 1)
check "the leader key has no lease" jq --exit-status .lease <<<"$lock"
echo "ok: Patroni runs a primary and a synchronous standby"

start_traffic insert
kill_each_leader change_setting
# Wait for longer than the TTL, because the lock would outlive the last kill even if Patroni could not renew its lease.
sleep $(($(api 1 config .ttl) + 3))
check "Patroni lost its leader lock" prints "$lock" leader_key
check "the roles have changed" prints 'pg1 leader 1, pg2 sync_standby 1' roles 2
check "the primary was restarted" prints "$started" started_at 1
check "an insert failed" no_request_failed
echo "ok: killing the leader causes no failover and no failed insert, and new settings apply"

crash pg1
await "pg2 is not promoted" prints 'pg2 leader 2' roles 2
await_traffic "after the failover"
stop_traffic
check "the failover lost a committed row" has_every_row 2
echo "ok: with one member down, the standby replaces a crashed primary and has every committed row"

restart_member 3
start pg1 patroni pg1.yml
await "pg1 does not rejoin" prints 'pg1 sync_standby 2, pg2 leader 2' roles 2
await "pg1 lacks a committed row" has_every_row 1
echo "ok: the former primary rejoins as a standby"
