#!/usr/bin/env bash
# Checks that what the last release's manual shows still works. See compatibility.py.
set -euo pipefail
cd "$(dirname "$(realpath "$0")")/../.."
. ci/lib/needs.sh

release=$(ci/lib/releases.py last)
need quorate quoratectl quorate-jepsen quorate-sim etcd-3.7 go-smoke protoc python-etcd3 curl ip jq openssl namespaces last-release
PATH=${JEPSEN_BIN%/*}:${SIM_BIN%/*}:$etcds/3.7:$PATH ci/releases/compatibility.py "$release" "$target/releases/quorate-$release"
