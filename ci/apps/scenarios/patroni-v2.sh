# shellcheck shell=bash
# Patroni's `etcd` section uses the v2 API. The members begin as etcd 3.5, and the server under test takes over their
# data. Neither the migration nor losing a member may disturb PostgreSQL or change Patroni's keys. Losing the primary
# must lead to a failover when its lock expires. At the end, Patroni moves to its `etcd3` section.
server=$1
. ci/apps/scenarios/patroni-common.sh
# With frequent snapshots, the migration finds the keys in a snapshot and in the log, as in a long-running cluster.
. ci/apps/scenarios/common.sh etcd "$2" "$3" --enable-v2 --snapshot-count 20

keys=v2/keys/service/demo
# stored KEY FILTER: prints a part of one of Patroni's keys. Member 1 serves the request.
stored() { http "http://$(client_address 1)/$keys/$1?quorum=true" | jq --compact-output --raw-output ".node | $2"; }
# Patroni writes these keys again if they are missing, so only their indexes can show that they were never lost.
permanent_keys() { stored config . && stored initialize .; }
# Renewing the lock keeps its createdIndex.
lock() { stored leader '[.value, .createdIndex]'; }
is_renewed_since() { [ "$(stored leader .modifiedIndex)" -gt "$1" ]; }
system_identifier() { sql "127.0.0.1$1" 'SELECT system_identifier FROM pg_control_system()'; }
configuration() { api "$1" config . | jq --compact-output --sort-keys .; }

# check_nodes WHEN ROLES NODE...: checks the members' roles, and each node's configuration, identifier and rows.
check_nodes() {
  local node
  await_traffic "$1"
  for node in "${@:3}"; do
    await "pg$node reports the wrong roles $1" prints "$2" roles "$node"
    await "pg$node has another configuration $1" prints "$configured" configuration "$node"
    check "pg$node has lost a setting $1" prints 17MB sql "127.0.0.1$node" 'SHOW work_mem'
    check "pg$node has another system identifier $1" prints "$identifier" system_identifier "$node"
    await "pg$node lacks a committed row $1" has_every_row "$node"
  done
}

# check_undisturbed WHEN: checks that pg1 has been the primary without interruption, and that no key was lost.
check_undisturbed() {
  await "Patroni does not renew its lock $1" is_renewed_since "$(stored leader .modifiedIndex)"
  check_nodes "$1" 'pg1 leader 1, pg2 sync_standby 1' 1 2
  check "Patroni's keys have changed $1" prints "$permanent" permanent_keys
  check "Patroni has lost its lock $1" prints "$first_lock" lock
  check "the primary was restarted $1" prints "$started" started_at 1
  check "an insert failed $1" no_request_failed
}

# check_renewal MEMBER: checks that Patroni renews its lock while this member is down.
check_renewal() {
  local survivor before
  survivor=http://$(client_address $(($1 % 3 + 1)))
  before=$(http "$survivor/$keys/leader?quorum=true" | jq .node.modifiedIndex)
  await "Patroni does not renew its lock while member $1 is down" \
    http "$survivor/$keys/leader?wait=true&waitIndex=$((before + 1))"
}

failed_inserts() { awk '$1 != 0' requests.log | wc -l; }
has_exited() { ! kill -0 "$1"; }
v3_value() { "$client" --endpoints "$endpoints" get "/service/demo/$1" --print-value-only; }
v3_state() { v3_value "members/pg$1" | jq --raw-output .state; }

# Runs Patroni, and restarts it once when the file CONFIGURATION.restart appears. Patroni must not be the first process
# of its container, because PostgreSQL has to outlive that restart.
cat >supervise <<'END'
patroni "$1" &
until [ -e "$1.restart" ]; do sleep 0.2; done
kill $! && wait $!
patroni "$1"
END

sed -i 's/^etcd3:/etcd:/' patroni.yml
start_nodes sh supervise
# Patroni demotes the primary if the store is down for longer than retry_timeout, so the migration must fit into it.
check "Patroni cannot store its timeouts" http --request PATCH http://127.0.0.11:8008/config \
  --data '{"ttl": 62, "retry_timeout": 30}'
change_setting 7
await "the primary does not apply a setting" prints 17MB sql 127.0.0.11 'SHOW work_mem'
await "the lock does not get the new TTL" prints true stored leader '.ttl > 50'
configured=$(stored config .value | jq --compact-output --sort-keys .) identifier=$(stored initialize .value)
permanent=$(permanent_keys) first_lock=$(lock) started=$(started_at 1)
start_traffic insert
check_undisturbed "on etcd"
echo "ok: Patroni runs a primary and a synchronous standby on etcd 3.5"

await "etcd writes no snapshot" compgen -G 'm1/member/snap/*.snap'
began=$SECONDS
kill "${pids[@]}"
for member in 1 2 3; do await "etcd does not stop" has_exited "${pids[member]}"; done
member_command[0]=$server
for member in 1 2 3; do start_member $member; done
await "the members do not become healthy after the migration" healthy
outage=$((SECONDS - began))
check_undisturbed "after the migration"
echo "ok: the migration took $outage s, and kept Patroni's keys, its lock and its primary"

kill_each_leader check_renewal
restart_member 3
check_undisturbed "after the leader was killed"
echo "ok: killing the leader causes no failover and no failed insert, and keeps Patroni's keys"

http --no-buffer --max-time 300 "http://$(client_address 1)/$keys/leader?wait=true&stream=true" >lock-events.log 2>&1 &
await "a watch does not report that the lock is renewed" grep compareAndSwap lock-events.log
crash pg1
await "the lock does not expire" grep '"action":"expire"' lock-events.log
check_nodes "after the failover" 'pg2 leader 2' 2
check "Patroni's keys have changed in the failover" prints "$permanent" permanent_keys
start pg1 sh supervise pg1.yml
check_nodes "after pg1 has rejoined" 'pg1 sync_standby 2, pg2 leader 2' 1 2
echo "ok: the standby replaces a crashed primary when the lock expires, and the former primary rejoins"

started=$(started_at 2) failures=$(failed_inserts)
check "Patroni cannot be paused" patronictl --config-file pg2.yml pause --wait
for node in 2 1; do
  sed -i 's/^etcd:/etcd3:/' pg$node.yml
  touch pg$node.yml.restart
  await "pg$node does not register with the v3 API" prints running v3_state $node
  await "pg2 does not hold the lock in the v3 API" prints pg2 v3_value leader
done
await "Patroni cannot be resumed" patronictl --config-file pg2.yml resume --wait
check "the v2 keys cannot be deleted" http --request DELETE "http://$(client_address 1)/$keys?recursive=true"
check_nodes "after the move to etcd3" 'pg1 sync_standby 2, pg2 leader 2' 1 2
check "the v3 API has another system identifier" prints "$identifier" v3_value initialize
check "the primary was restarted in the move to etcd3" prints "$started" started_at 2
stop_traffic
check "an insert failed in the move to etcd3" prints "$failures" failed_inserts
echo "ok: Patroni moves to its etcd3 section and keeps its configuration, with no restart and no failed insert"
