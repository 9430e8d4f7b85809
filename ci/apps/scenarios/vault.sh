# shellcheck shell=bash
# Vault keeps its secrets and its HA lock in the store. Losing a member must not change the active node, and losing the
# active node must let the standby take over with every acknowledged secret.
. ci/apps/scenarios/vault-common.sh
. ci/apps/scenarios/common.sh

active_since() { field .active_time "$1" sys/leader; }

use_secret() {
  check "a secret cannot be written" write_secret "round$1"
  check "a secret cannot be read" has_secrets 1 "round$1"
}

start_nodes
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
