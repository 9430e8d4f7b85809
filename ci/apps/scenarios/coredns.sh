# shellcheck shell=bash
# CoreDNS reads the store for every query. A query may fail during an election, but it must never get a wrong answer.
. ci/apps/scenarios/common.sh

query() { dig @127.0.0.1 -p 1053 +tries=1 +timeout=10 "$@"; }
address() { query +short "$1.example.internal"; }
is_unknown() { [[ $(query "$1.example.internal") == *'status: NXDOMAIN'* ]]; }

resolve() {
  local reply
  reply=$(query web.example.internal) || return 1
  [[ $reply != *'status: SERVFAIL'* ]] || return 1
  [[ $reply == *'status: NOERROR'*$'\tA\t192.0.2.10\n'* ]] || { echo "$reply" && return 2; }
}

# Reads are linearizable, so the first query after a write must show it.
change_records() {
  check "a name resolves before it is added" is_unknown "new$1"
  quoratectl put "/skydns/internal/example/new$1" "{\"host\": \"192.0.2.$1\"}"
  check "a new record does not resolve" prints "192.0.2.$1" address "new$1"
  quoratectl del "/skydns/internal/example/new$(($1 - 1))"
  check "a deleted record still resolves" is_unknown "new$(($1 - 1))"
}

# shellcheck source=/dev/null
. ./records.sh
start coredns coredns -conf Corefile
await "the A record does not resolve" prints 192.0.2.10 address web
check "the SRV record does not resolve" prints '10 100 8080 web.example.internal.' query +short SRV web.example.internal
quoratectl put /skydns/internal/example/new0 '{"host": "192.0.2.100"}'
check "a new record does not resolve" prints 192.0.2.100 address new0
echo "ok: CoreDNS serves A and SRV records"

start_traffic resolve
kill_each_leader change_records
echo "ok: after the leader is killed, new records resolve and deleted records do not"

quoratectl lease grant 10
lease=$(tail -n 1 quoratectl.log | cut -d ' ' -f 2)
quoratectl put --lease "$lease" /skydns/internal/example/leased '{"host": "192.0.2.20"}'
check "a record with a lease does not resolve" prints 192.0.2.20 address leased
restart_member 3
await "a record outlives its lease" is_unknown leased
stop_traffic
echo "ok: a record disappears when its lease expires, and no answer was wrong"
