#!/usr/bin/env bash
# Saves a backup from each endpoint in turn, until it is killed. ci/faults/twins_symptoms.py describes the output.
#   backup.sh ETCD-DIRECTORY URL...
set -euo pipefail

now() { echo $((${EPOCHREALTIME/[.,]/} / 1000)); }
report() { printf '%s\tbackup\t%s\t%s\n' "$(now)" "$1" "${2:-}"; }

while true; do
  for url in "${@:2}"; do
    began=$(now)
    if output=$("$1/etcdctl" --endpoints="$url" --command-timeout=5s snapshot save backup.db 2>&1) &&
      output=$("$1/etcdutl" snapshot status --write-out=json backup.db 2>&1) &&
      [[ $output =~ \"revision\":([0-9]+) ]]; then
      report read "${BASH_REMATCH[1]} $began"
      report ok
    else
      report error "${output##*$'\n'}"
    fi
    sleep 2
  done
done
