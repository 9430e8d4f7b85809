#!/usr/bin/env bash
# Runs the programs of docs/guides/programs.md on three members, and kills the leader or restores a backup while they work.
# The versions and the configuration files come from that page, and the scenarios are in ci/apps/scenarios/. kubeadm needs root.
#   ci/apps/run.sh [patroni|patroni-v2|patroni-restore|coredns|traefik|vault|vault-restore|kubeadm ...]     the default is all
#   QUORATE_BIN: the server, with quoratectl beside it (default: a release build). To find out whether a failure also
#                occurs without Quorate, name etcd, with etcdctl beside it. patroni-v2 needs etcd 3.5 for that, and the
#                restores are skipped.
# The programs are installed under target/. Each scenario runs in its own namespaces, so it cannot reach the network and
# leaves no process behind. A scenario that lacks a tool is skipped. With QUORATE_CI=1, that is a failure.
set -euo pipefail
cd "$(dirname "$(realpath "$0")")/../.."
. ci/lib/needs.sh

all=(patroni patroni-v2 patroni-restore coredns traefik vault vault-restore kubeadm)
[ $# -gt 0 ] || set -- "${all[@]}"
for program; do
  if [[ " ${all[*]} " != *" $program "* ]]; then
    echo "ci/apps/run.sh: unknown program '$program'; choose from: ${all[*]}" >&2
    exit 2
  fi
done

[ -n "${QUORATE_BIN:-}" ] || need quorate quoratectl
server=$(realpath -e "$QUORATE_BIN")
client=${server%/*}/quoratectl
[ -x "$client" ] || client=${server%/*}/etcdctl
if [ ! -x "$client" ]; then
  echo "ci/apps/run.sh: ${server%/*} contains neither quoratectl nor etcdctl" >&2
  exit 2
fi

# version NAME: prints the version in the manual's table, or fails if the table has no such row.
version() {
  sed -n "s/^| \[$1\]([^|]*) | \([0-9.]*\) |.*/\1/Ip" docs/guides/programs.md | grep . || {
    echo "docs/guides/programs.md lists no version of $1" >&2
    return 1
  }
}

# need_listed NAME...: provides the version of each program that the manual lists.
need_listed() {
  local name version
  for name; do
    version=$(version "$name")
    need "$name==$version"
  done
}

# run PROGRAM: installs the program, and runs its scenario.
run() {
  need curl jq namespaces
  if [ "$1" = kubeadm ]; then
    KUBERNETES_VERSION=$(version kubernetes)
    export KUBERNETES_VERSION QUORATE_BIN=$server
    exec ci/deploy/kubeadm.sh --failover
  fi
  [[ $1 != *-restore || $client = */quoratectl ]] || skip "quoratectl, because etcd has no online restore"
  case $1 in
    patroni) need_listed postgresql patroni ;;
    patroni-v2) need_listed postgresql patroni; need etcd-3.5; PATH=$etcds/3.5:$PATH ;;
    # This version ignores a canceled watch, and lists its keys again only if the stream ends.
    patroni-restore) need_listed postgresql; need patroni==4.0.6 ;;
    vault-restore) need_listed vault ;;
    coredns) need dig; need_listed coredns ;;
    *) need_listed "$1" ;;
  esac
  scratch=$(mktemp -d)
  trap 'rm -rf "$scratch"' EXIT
  # The environment is empty, because variables such as VAULT_ADDR or PGHOST would override the configuration.
  timeout --foreground --signal KILL 900 env -i PATH="$PATH" HOME="$scratch" TMPDIR="$scratch" "${isolated[@]}" \
    bash "ci/apps/scenarios/$1.sh" "$server" "$client" "$target/apps/failed-$1"
}

failed=()
for program; do
  echo "--- $program"
  # Bash would ignore `set -e` inside the subshell if the subshell were part of a condition.
  set +e
  (set -e; run "$program")
  status=$?
  set -e
  [ $status -eq 0 ] || failed+=("$program")
done
if [ ${#failed[@]} -gt 0 ]; then
  echo "failed: ${failed[*]}"
  exit 1
fi
