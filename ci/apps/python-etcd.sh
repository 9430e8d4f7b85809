#!/usr/bin/env bash
# Runs the integration tests that python-etcd, a client of the v2 API, includes in its package on PyPI. Every test that
# can pass on etcd 3.5.37 must pass.
#   QUORATE_BIN: the server to test (default: a release build). To compare, name $(ci/lib/etcd.sh 3.5 etcd)/etcd.
# The tests start their own members on fixed ports, so they run in private namespaces.
set -euo pipefail
cd "$(dirname "$(realpath "$0")")/../.."
. ci/lib/needs.sh

need namespaces quorate python-etcd

tmp=$(mktemp -d)
trap 'rm -rf "$tmp"' EXIT
ln -s "$QUORATE_BIN" "$tmp/etcd"
cd "$tmp"

# run_tests ARGUMENT...: runs pytest with the server as `etcd`. The tests do not pass --enable-v2 themselves.
run_tests() {
  timeout --foreground --signal KILL 900 env -i PATH="$tmp:$PATH" TMPDIR="$tmp" ETCD_ENABLE_V2=true "${isolated[@]}" \
    sh -c 'ip link set lo up && python -m pytest "$@"' sh --quiet --tb short --disable-warnings --pyargs "$@"
}

# This test fails on any server, because the client rejects the SHA-1 certificate that the test creates.
selection='not test_get_set_authenticated'
# etcd 3.5.37 cannot update the TTL of a directory. Quorate can, like etcd 3.4.
[[ $("$QUORATE_BIN" --version) == *Quorate* ]] || selection+=' and not test_directory_ttl_update'
run_tests etcd.tests.integration -k "$selection"

# The client cannot parse the objects that etcd 3.5 returns in a user's roles and in the lists of users and roles. Four
# of the six tests of authentication therefore always fail. The other two pass only if the user root does not exist yet,
# so each gets a new member.
run_tests etcd.tests.test_auth::EtcdRoleTest::test_read
run_tests etcd.tests.test_auth::EtcdRoleTest::test_write_and_delete
echo "ok: python-etcd's tests pass"
