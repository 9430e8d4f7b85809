#!/usr/bin/env bash
# Archives three members to a real S3 server, kills leaders and that server under load, destroys all members, and restores.
#   ci/faults/archive.sh [--storage seaweedfs|minio] [--seed N] [--rounds N]
#   ci/faults/archive.sh providers [WORD]    tests the rules of providers on a mock instead, or those that contain WORD
#   ci/faults/archive.sh upgrade [LEVEL...]  upgrades members of the last release with an archive, and rolls them back
# The test runs with a cleared environment, in a network that has only loopback, so it cannot find real credentials or
# reach a real bucket. All servers stop when the script does.
set -euo pipefail
cd "$(dirname "$(realpath "$0")")/../.."
. ci/lib/needs.sh

need quorate quoratectl namespaces
script=ci/faults/archive.py
case $* in
  providers*) script=ci/faults/archive_providers.py; shift; need openssl ;;
  upgrade*) script=ci/faults/archive_upgrade.py; need last-release; set -- "$target/releases/quorate-$(ci/lib/releases.py last)" "${@:2}" ;;
  *minio*) need minio curl ;;
  *) need seaweedfs curl age ;;
esac

tmp=$(mktemp -d)
trap 'rm -rf "$tmp"' EXIT
echo "127.0.0.1 localhost s3.test backups.s3.test" >"$tmp/hosts"
# shellcheck disable=SC2016 # The inner shell expands the variable.
timeout --foreground --signal KILL 2400 "${isolated[@]}" \
  env -i PATH="$PATH" HOME="$tmp" TMPDIR="$tmp" PYTHONPATH="$PYTHONPATH" QUORATE_BIN="$QUORATE_BIN" QUORATECTL_BIN="$QUORATECTL_BIN" \
  sh -c 'ip link set lo up && mount --bind "$HOME/hosts" /etc/hosts && exec python3 -B -u "$@"' - "$script" "$@"
