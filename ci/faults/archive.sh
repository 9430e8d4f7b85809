#!/usr/bin/env bash
# Archives three members to a real S3 server, kills leaders and that server under load, destroys all members, and restores.
#   ci/faults/archive.sh [--seed N] [--rounds N]
# The test runs with a cleared environment, in a network that has only loopback, so it cannot find real credentials or
# reach a real bucket. All servers stop when the script does.
set -euo pipefail
cd "$(dirname "$(realpath "$0")")/../.."
. ci/lib/needs.sh

need quorate quoratectl seaweedfs curl namespaces

tmp=$(mktemp -d)
trap 'rm -rf "$tmp"' EXIT
timeout --foreground --signal KILL 2400 "${isolated[@]}" \
  env -i PATH="$PATH" HOME="$tmp" TMPDIR="$tmp" PYTHONPATH="$PYTHONPATH" QUORATE_BIN="$QUORATE_BIN" QUORATECTL_BIN="$QUORATECTL_BIN" \
  sh -c 'ip link set lo up && exec python3 -B -u ci/faults/archive.py "$@"' - "$@"
