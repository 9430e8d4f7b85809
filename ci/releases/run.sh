#!/usr/bin/env bash
# Checks that everything that worked with the last two releases still works. See compatibility.py.
#   ci/releases/run.sh [RELEASE...]
set -euo pipefail
cd "$(dirname "$(realpath "$0")")/../.."
. ci/lib/needs.sh

releases=("$@")
if [ $# -eq 0 ]; then
  while read -r heading; do
    commit=$(grep -owE '[0-9a-f]{7,40}' <<<"$heading") || { echo "CHANGELOG.md: add the commit to '$heading'" >&2; exit 2; }
    releases+=("$commit")
  done < <(grep -m 2 -P '^## (?!Unreleased)' CHANGELOG.md)
fi
need quorate quoratectl quorate-jepsen quorate-sim etcd-3.7 go-smoke python-etcd3 curl ip jq openssl namespaces \
  "${releases[@]/#/release-}"
PATH=${JEPSEN_BIN%/*}:${SIM_BIN%/*}:$etcds/3.7:$PATH ci/releases/compatibility.py "$target/releases" "${releases[@]}"
