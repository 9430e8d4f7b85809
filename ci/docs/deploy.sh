#!/usr/bin/env bash
# Follows docs/operations/deploy.md and the recipes that continue it on eight machines with systemd, in private namespaces.
# See deploy.py.
#   QUORATE_PROGRAMS   a directory with quorate, quoratectl and quorate-sim; otherwise they are built
set -euo pipefail
cd "$(dirname "$(realpath "$0")")/../.."
. ci/lib/needs.sh

QUORATE_BUILD=${QUORATE_BUILD:-dev} need machines quorate quoratectl quorate-sim
exec ci/lib/machines/site.sh 1300 python3 ci/docs/deploy.py
