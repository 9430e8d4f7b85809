# shellcheck shell=bash
# Vault keeps its secrets and its HA lock in the store. Losing a member must not change the active node, and losing the
# active node must let the standby take over with every acknowledged secret.
. ci/apps/scenarios/common.sh

token=
# api NODE PATH [CURL-FLAG...]: calls Vault's HTTP API.
api() { http --header "X-Vault-Token: $token" "http://127.0.0.1$1:8200/v1/$2" "${@:3}"; }
# field FILTER NODE PATH: prints a part of a reply.
field() { api "${@:2}" | jq --raw-output "$1"; }
active_node() { field .leader_address "$1" sys/leader; }
active_since() { field .active_time "$1" sys/leader; }
# A standby forwards requests to the active node, so vault2 serves both before and after it takes over.
# Only 204 acknowledges a write. If forwarding fails, the standby replies with a redirect, which curl counts as success.
write_secret() { prints 204 api 2 "secret/$1" --data "{\"value\": \"value-$1\"}" --write-out '%{http_code}'; }

# has_secrets NODE NAME...: succeeds if each of these secrets has its value. curl requests one URL per name in braces.
has_secrets() {
  local names
  names=$(printf '%s,' "${@:2}")
  field .data.value "$1" "secret/{${names%,}}" | diff - <(printf 'value-%s\n' "${@:2}")
}

start_node() {
  start "vault$1" vault server -config "$2"
  await "vault$1 does not start" api "$1" sys/seal-status
}
unseal() { check "vault$1 cannot be unsealed" prints false field .sealed "$1" sys/unseal --data "{\"key\": \"$key\"}"; }

use_secret() {
  check "a secret cannot be written" write_secret "round$1"
  check "a secret cannot be read" has_secrets 1 "round$1"
}

sed 's/127\.0\.0\.11/127.0.0.12/' vault.hcl >vault2.hcl
start_node 1 vault.hcl
start_node 2 vault2.hcl
check "Vault cannot be initialized" api 1 sys/init --data '{"secret_shares": 1, "secret_threshold": 1}' --output init.json
key=$(jq --raw-output '.keys[0]' init.json) token=$(jq --raw-output .root_token init.json)
unseal 1
await "vault1 does not become active" api 1 sys/health
unseal 2
await "vault2 does not become a standby" prints http://127.0.0.11:8200 active_node 2
check "the secrets engine cannot be mounted" api 1 sys/mounts/secret --data '{"type": "kv"}'
await "the standby does not forward a write" write_secret first
since=$(active_since 1)
echo "ok: Vault runs an active node and a standby"

start_traffic write_secret
kill_each_leader use_secret
# Wait for longer than the lock's TTL of 15 seconds, because the lock would outlive the last kill even without renewals.
sleep 18
check "the active node has changed" prints http://127.0.0.11:8200 active_node 2
check "vault1 has stepped down meanwhile" prints "$since" active_since 1
echo "ok: killing the leader does not change the active node"

crash vault1
await "vault2 does not take over" api 2 sys/health
await_traffic "after vault2 has taken over"
stop_traffic
# vault2 has not cached the secrets that vault1 wrote, so it reads them from the store.
mapfile -t written < <(succeeded)
check "a secret is lost" has_secrets 2 first round{1,2,3} "${written[@]}"
echo "ok: with one member down, the standby replaces a crashed active node and has every secret"

restart_member 3
start_node 1 vault.hcl
unseal 1
await "vault1 does not rejoin" prints http://127.0.0.12:8200 active_node 1
await "vault1 does not forward a read" has_secrets 1 first
echo "ok: the former active node rejoins as a standby"
