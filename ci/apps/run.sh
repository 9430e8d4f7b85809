#!/usr/bin/env bash
# Runs the programs of docs/guides/programs.md on three members, and kills the leader while they work. The versions and
# the configuration files come from that page, and the scenarios are in ci/apps/scenarios/.
#   ci/apps/run.sh [patroni|patroni-v2|coredns|traefik|vault|kubeadm ...]     the default is all programs
#   QUORATE_BIN: the server, with quoratectl beside it (default: a release build). To find out whether a failure also
#                occurs without Quorate, name etcd, with etcdctl beside it. patroni-v2 needs etcd 3.5 for that.
# The programs are installed under target/. Each scenario runs in its own namespaces, so it cannot reach the network and
# leaves no process behind. A scenario that lacks a tool is skipped. With QUORATE_CI=1, that is a failure.
set -euo pipefail
cd "$(dirname "$(realpath "$0")")/../.."
. ci/lib/needs.sh

all=(patroni patroni-v2 coredns traefik vault kubeadm)
[ $# -gt 0 ] || set -- "${all[@]}"
for program; do
  if [[ " ${all[*]} " != *" $program "* ]]; then
    echo "ci/apps/run.sh: unknown program '$program'; choose from: ${all[*]}" >&2
    exit 2
  fi
done

target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
[ -n "${QUORATE_BIN:-}" ] || cargo build --release --locked --bin quorate --bin quoratectl
server=$(realpath -e "${QUORATE_BIN:-$target/release/quorate}")
client=${server%/*}/quoratectl
[ -x "$client" ] || client=${server%/*}/etcdctl
if [ ! -x "$client" ]; then
  echo "ci/apps/run.sh: ${server%/*} contains neither quoratectl nor etcdctl" >&2
  exit 2
fi

# need COMMAND PACKAGE: skips the scenario if the command is missing. With QUORATE_CI=1, it installs the Debian package.
need() {
  if [ "${QUORATE_CI:-}" = 1 ] && ! command -v "$1" >/dev/null; then
    apt-get update -qq && apt-get install -y -qq --no-install-recommends "$2"
  fi
  command -v "$1" >/dev/null || skip "$1, from the package $2"
}

# version NAME: prints the version in the manual's table, or fails if the table has no such row.
version() {
  sed -n "s/^| \[$1\]([^|]*) | \([0-9.]*\) |.*/\1/Ip" docs/guides/programs.md | grep . || {
    echo "docs/guides/programs.md lists no version of $1" >&2
    return 1
  }
}

# from_conda PACKAGE COMMAND: installs the package from conda-forge unless its command exists, and adds it to PATH.
from_conda() {
  local version prefix
  version=$(version "$1")
  prefix=$target/apps/$1-$version
  if [ ! -x "$prefix/bin/$2" ]; then
    command -v micromamba >/dev/null || skip micromamba
    micromamba create --yes --quiet --prefix "$prefix" --channel conda-forge "$1==$version"
  fi
  PATH=$prefix/bin:$PATH
}

install_patroni() {
  local version prefix
  version=$(version patroni)
  prefix=$target/apps/patroni-$version
  if [ ! -x "$prefix/bin/patroni" ]; then
    python3 -m venv --clear "$prefix"
    "$prefix/bin/python" -m pip install --quiet --disable-pip-version-check --constraint ci/apps/scenarios/constraints.txt \
      "patroni[etcd3,psycopg3]==$version"
  fi
  PATH=$prefix/bin:$PATH
}

# run PROGRAM: installs the program, and runs its scenario.
run() {
  need curl curl
  need jq jq
  need ip iproute2
  if [ "$1" = kubeadm ]; then
    KUBERNETES_VERSION=$(version kubernetes)
    export KUBERNETES_VERSION QUORATE_BIN=$server
    exec ci/deploy/kubeadm.sh --failover
  fi
  "${isolated[@]}" true || skip "permission to create namespaces"
  case $1 in
    patroni) from_conda postgresql postgres; install_patroni ;;
    patroni-v2) from_conda postgresql postgres; install_patroni; PATH=$(realpath "$(ci/lib/etcd.sh 3.5 etcd)"):$PATH ;;
    coredns) need dig bind9-dnsutils; from_conda coredns coredns ;;
    *) from_conda "$1" "$1" ;;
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
