# shellcheck shell=bash
# The active Vault node trusts its cache for as long as it holds its lock. After a restore, it must serve the backup, and
# must not write its cached mount table over the restored one.
. ci/apps/scenarios/vault-common.sh
. ci/apps/scenarios/common.sh

# mounts NODE: prints the paths of the key-value engines.
mounts() { field '.data | map_values(select(.type == "kv")) | keys | join(" ")' "$1" sys/mounts; }
mount_engine() { check "$1 cannot be mounted" prints 204 api 1 "sys/mounts/$1" --data '{"type": "kv"}' --write-out '%{http_code}'; }
# Only an active node passes this check.
is_active() { api "$1" sys/health; }
find_active_node() { for active in 1 2; do is_active $active && return; done; return 1; }

start_nodes
mount_engine deleted
check "the backup cannot be saved" quoratectl snapshot save backup.db
check "the secret cannot be changed" api 1 secret/first --data '{"value": "changed"}'
check "the changed secret cannot be read" prints changed field .data.value 1 secret/first
check "an engine cannot be unmounted" api 1 sys/mounts/deleted --request DELETE
mount_engine later

check "the restore has failed" quoratectl restore backup.db --yes
await "no node becomes active after the restore" find_active_node
standby=$((3 - active))
check "the active node does not serve the restored secret" has_secrets "$active" first
await "the standby does not forward a read" has_secrets $standby first
echo "ok: after a restore, Vault serves the restored secret without a restart or an unseal"

mount_engine new
# The standby reads the mount table from the store when it takes over.
crash "vault$active"
await "the standby does not take over" is_active $standby
check "Vault has overwritten the restored mount table" prints 'deleted/ new/ secret/' mounts $standby
check "Vault has overwritten the restored secret" has_secrets $standby first
echo "ok: Vault keeps the restored mount table, and the standby still replaces a crashed active node"
