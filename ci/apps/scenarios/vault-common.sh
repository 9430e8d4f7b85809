# shellcheck shell=bash
# Functions for the scenarios with Vault. Source this file before ci/apps/scenarios/common.sh, which changes the directory.
# Node N is named vaultN, and listens on 127.0.0.1N.

token=
# api NODE PATH [CURL-FLAG...]: calls Vault's HTTP API.
api() { http --header "X-Vault-Token: $token" "http://127.0.0.1$1:8200/v1/$2" "${@:3}"; }
# field FILTER NODE PATH: prints a part of a reply.
field() { api "${@:2}" | jq --raw-output "$1"; }
active_node() { field .leader_address "$1" sys/leader; }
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

# Starts vault1 as the active node and vault2 as a standby, mounts `secret`, and writes the secret `first`.
start_nodes() {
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
}
