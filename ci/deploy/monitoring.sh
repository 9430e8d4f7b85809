#!/usr/bin/env bash
# Runs three members and Prometheus, and checks that every dashboard and alert query returns data. This covers etcd's
# published queries (ci/deploy/monitoring.queries) and ours (node/deploy/monitoring). The script also tests our alert rules.
# Usage: ci/deploy/monitoring.sh [SERVER]    SERVER is Quorate or etcd (default: target/debug/quorate)
# If Prometheus is missing, the test is skipped. With QUORATE_CI=1, the script installs Debian's package instead.
set -euo pipefail
cd "$(dirname "$(realpath "$0")")/../.."

if ! command -v prometheus promtool >/dev/null; then
  if [ "${QUORATE_CI:-}" != 1 ]; then
    echo "skipped: Prometheus is not installed"
    exit 0
  fi
  apt-get update -qq && apt-get install -y -qq prometheus >&2
fi

(cd node/deploy/monitoring && promtool check rules alerts.yml && promtool test rules alerts_test.yml)

server=${1:-${CARGO_TARGET_DIR:-target}/debug/quorate}
[ -n "${1:-}" ] || cargo build -q --locked --bin quorate
exec python3 ci/deploy/monitoring.py "$server"
