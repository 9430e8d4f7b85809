# shellcheck shell=bash
# Patroni holds its leader lock with a lease. Losing a member must not disturb PostgreSQL, and losing the primary must
# lead to a failover that keeps every committed row.
. ci/apps/common.sh

# api NODE PATH FILTER: prints a part of a reply from Patroni's REST API.
api() { http "http://127.0.0.1$1:8008/$2" | jq --raw-output "$3"; }
# sql HOSTS STATEMENT: runs the statement on the first of these hosts that accepts the connection.
sql() { PGPASSWORD=change-me psql "host=$1 user=postgres connect_timeout=10" --no-psqlrc -qAt --command "$2"; }
insert() { PGTARGETSESSIONATTRS=primary sql 127.0.0.11,127.0.0.12 "INSERT INTO numbers VALUES ($1)" || return 1; }
roles() { api "$1" cluster '[.members[] | "\(.name) \(.role) \(.timeline)"] | join(", ")'; }
# Prints the leader key with its revisions and lease, which change if the lock is ever lost.
leader_key() { "$client" --endpoints "$endpoints" get /service/demo/leader --write-out json | jq -c '.kvs[0]'; }

# has_every_row NODE: succeeds if the node has the row of each acknowledged insert.
has_every_row() {
  prints 0 sql "127.0.0.1$1" "SELECT count(*) FROM unnest('{$(succeeded | paste -sd,)}'::int[]) n
    WHERE n NOT IN (SELECT number FROM numbers)"
}

# A setting reaches the standby only through the store.
change_setting() {
  local value=$((10 + $1))MB
  await "Patroni cannot store a setting" http --request PATCH http://127.0.0.11:8008/config \
    --data "{\"postgresql\": {\"parameters\": {\"work_mem\": \"$value\"}}}"
  await "the standby does not apply a setting" prints "$value" sql 127.0.0.12 'SHOW work_mem'
}

sed 's/pg1/pg2/; s/127\.0\.0\.11/127.0.0.12/' patroni.yml >patroni2.yml
start pg1 patroni patroni.yml
await "pg1 does not become the primary" prints primary api 1 primary .role
start pg2 patroni patroni2.yml
await "pg2 does not become the synchronous standby" prints 'pg1 leader 1, pg2 sync_standby 1' roles 1
check "the primary cannot create a table" sql 127.0.0.11 'CREATE TABLE numbers (number int PRIMARY KEY)'
lock=$(leader_key) started=$(sql 127.0.0.11 'SELECT pg_postmaster_start_time()')
check "the leader key has no lease" jq --exit-status .lease <<<"$lock"
echo "ok: Patroni runs a primary and a synchronous standby"

start_traffic insert
kill_each_leader change_setting
# Wait for longer than the TTL, because the lock would outlive the last kill even if Patroni could not renew its lease.
sleep $(($(api 1 config .ttl) + 3))
check "Patroni lost its leader lock" prints "$lock" leader_key
check "the roles have changed" prints 'pg1 leader 1, pg2 sync_standby 1' roles 2
check "the primary was restarted" prints "$started" sql 127.0.0.11 'SELECT pg_postmaster_start_time()'
check "an insert failed" no_request_failed
echo "ok: killing the leader causes no failover and no failed insert, and new settings apply"

crash pg1
await "pg2 is not promoted" prints 'pg2 leader 2' roles 2
await_traffic "after the failover"
stop_traffic
check "the failover lost a committed row" has_every_row 2
echo "ok: with one member down, the standby replaces a crashed primary and has every committed row"

restart_member 3
start pg1 patroni patroni.yml
await "pg1 does not rejoin" prints 'pg1 sync_standby 2, pg2 leader 2' roles 2
await "pg1 lacks a committed row" has_every_row 1
echo "ok: the former primary rejoins as a standby"
