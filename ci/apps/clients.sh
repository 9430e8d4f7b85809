#!/usr/bin/env bash
# Tests third-party client libraries against three members. Each program in jepsen/clients/ uses puts, gets, watches,
# leases and locks, and checks the responses.
#   ci/apps/clients.sh [python|etcd3gw|node|go|rust ...]     the default is all clients
#   QUORATE_BIN: the server to test (default: a release build)
# A client whose runtime is missing is skipped. With QUORATE_CI=1, that is a failure.
set -euo pipefail
cd "$(dirname "$(realpath "$0")")/../.."
. ci/lib/needs.sh

need quorate
. ci/lib/members.sh
three_members "$QUORATE_BIN" clients "${CLIENTS_PORT:-}"

# run CLIENT: installs the client, and runs its program.
run() {
  case $1 in
    python)
      need python-etcd3
      PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION=python python jepsen/clients/python/smoke.py "$endpoints"
      ;;
    etcd3gw) need python-etcd3gw; python jepsen/clients/python/gateway.py "$endpoints" ;;
    node) need node-etcd3; node "$target/clients/node/smoke.js" "$endpoints" ;;
    go) need go-smoke; "$target/clients/go-smoke" "$endpoints" ;;
    rust) need rust-smoke; "$target/clients/rust/debug/rust-smoke" "$endpoints" ;;
    *) echo "unknown client '$1'; choose from: python etcd3gw node go rust"; return 1 ;;
  esac
}

status=0
read -ra clients <<<"${*:-python etcd3gw node go rust}"
for client in "${clients[@]}"; do
  # Bash would ignore `set -e` inside the function if the call were part of a condition.
  run "$client" >"$tmp/client.out" 2>&1 &
  if wait $!; then
    tail -n 1 "$tmp/client.out"
  else
    tail -n 40 "$tmp/client.out"
    echo "FAILED: the $client client"
    status=1
  fi
done
exit "$status"
