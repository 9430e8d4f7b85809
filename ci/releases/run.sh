#!/usr/bin/env bash
# Checks that everything that worked with the last two releases still works. See compatibility.py.
#   ci/releases/run.sh [RELEASE...]
set -euo pipefail
cd "$(dirname "$(realpath "$0")")/../.."
. ci/lib/needs.sh

releases=("$@")
[ $# -gt 0 ] || read -ra releases < <(ci/lib/releases.py last-two)
need quorate quoratectl quorate-jepsen quorate-sim etcd-3.7 go-smoke python-etcd3 curl ip jq openssl namespaces \
  "${releases[@]/#/release-}"
PATH=${JEPSEN_BIN%/*}:${SIM_BIN%/*}:$etcds/3.7:$PATH ci/releases/compatibility.py "$target/releases" "${releases[@]}"
