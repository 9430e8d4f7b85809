# shellcheck shell=bash
# Functions for the scenarios with Patroni. Source this file before ci/apps/scenarios/common.sh, which changes the directory.
# Node N is named pgN, reads pgN.yml, and listens on 127.0.0.1N.

# api NODE PATH FILTER: prints a part of a reply from Patroni's REST API.
api() { http "http://127.0.0.1$1:8008/$2" | jq --raw-output "$3"; }
# sql HOSTS STATEMENT: runs the statement on the first of these hosts that accepts the connection.
sql() { PGPASSWORD=change-me psql "host=$1 user=postgres connect_timeout=10" --no-psqlrc -qAt --command "$2"; }
insert() { PGTARGETSESSIONATTRS=primary sql 127.0.0.11,127.0.0.12 "INSERT INTO numbers VALUES ($1)" || return 1; }
roles() { api "$1" cluster '[.members[] | "\(.name) \(.role) \(.timeline)"] | join(", ")'; }
started_at() { sql "127.0.0.1$1" 'SELECT pg_postmaster_start_time()'; }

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

# start_nodes COMMAND...: starts a primary and a synchronous standby, and creates the table. The command runs Patroni,
# and gets the configuration file as its last argument.
start_nodes() {
  cp patroni.yml pg1.yml
  sed 's/pg1/pg2/; s/127\.0\.0\.11/127.0.0.12/' pg1.yml >pg2.yml
  start pg1 "$@" pg1.yml
  await "pg1 does not become the primary" prints primary api 1 primary .role
  start pg2 "$@" pg2.yml
  await "pg2 does not become the synchronous standby" prints 'pg1 leader 1, pg2 sync_standby 1' roles 1
  check "the primary cannot create a table" sql 127.0.0.11 'CREATE TABLE numbers (number int PRIMARY KEY)'
}
