#!/usr/bin/env bash
# Runs three members and Prometheus, and checks that every dashboard and alert query returns data. This covers etcd's
# published queries (ci/deploy/monitoring.queries) and ours (node/deploy/monitoring). The script also tests our alert rules.
# Usage: ci/deploy/monitoring.sh [SERVER]    SERVER is Quorate or etcd (default: target/debug/quorate)
# If Prometheus is missing, the test is skipped. With QUORATE_CI=1, the script installs Debian's package instead.
set -euo pipefail
cd "$(dirname "$(realpath "$0")")/../.."
. ci/lib/needs.sh

need prometheus
(cd node/deploy/monitoring && promtool check rules alerts.yml && promtool test rules alerts_test.yml)

[ -n "${1:-}" ] || QUORATE_BUILD=dev need quorate
exec python3 ci/deploy/monitoring.py "${1:-$QUORATE_BIN}"
