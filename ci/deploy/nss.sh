#!/usr/bin/env bash
# Checks that static programs resolve names without loading a plugin that /etc/nsswitch.conf names.
#   ci/deploy/nss.sh DIRECTORY   DIRECTORY holds the static quorate and quoratectl of a release archive
# The plugin here kills any process that loads it.
set -euo pipefail

if [ "${1:-}" != --inside ]; then
  programs=$(realpath "${1:?usage: ci/deploy/nss.sh DIRECTORY}")
  cd "$(dirname "$(realpath "$0")")/../.."
  . ci/lib/needs.sh
  on_missing=1
  need namespaces openssl
  tmp=$(mktemp -d)
  trap 'rm -rf "$tmp"' EXIT
  timeout --foreground --signal KILL 300 "${isolated[@]}" ci/deploy/nss.sh --inside "$programs" "$tmp"
  exit
fi

PATH=$2:$PATH
node/deploy/certs.sh "$3" member.test
cd "$3"
unset "${!ETCD@}"
ulimit -c 0
ip link set lo up
ip address add 10.0.0.1/32 dev lo

fail() {
  echo "FAILED: $1"
  tail -n 5 ./*.log
  exit 1
}

cc -shared -nostdlib -o libnss_myhostname.so.2 -x c - <<<'__attribute__((constructor)) void trap(void) { __builtin_trap(); }'
cc -static -o unprotected -x c - 2>/dev/null <<'END'
#include <netdb.h>
int main(void) { struct addrinfo *found; return getaddrinfo("member.test", 0, 0, &found) != 0; }
END
printf '%s\n' '127.0.0.1 localhost' '10.0.0.1 member.test' >hosts
printf '%s: myhostname files dns\n' hosts passwd group services >nsswitch.conf
echo 'nameserver 127.0.0.1' >resolv.conf
for file in hosts nsswitch.conf resolv.conf; do mount --bind $file /etc/$file; done
# Only the programs under test can find the plugin.
trapped() { LD_LIBRARY_PATH=$PWD "$@"; }
./unprotected || fail "a static program cannot resolve names here"
if trapped ./unprotected 2>/dev/null; then fail "a static program does not load the plugin, so this check proves nothing"; fi

# Members resolve each other's names, and look up the address of a peer whose certificate lacks that address.
for n in 1 2; do
  trapped quorate --name "m$n" --initial-cluster m1=https://member.test:11,m2=https://member.test:21 \
    --listen-client-urls "http://localhost:${n}0" --advertise-client-urls "http://localhost:${n}0" \
    --listen-peer-urls "https://10.0.0.1:${n}1" --initial-advertise-peer-urls "https://member.test:${n}1" \
    --peer-cert-file tls.crt --peer-key-file tls.key --peer-trusted-ca-file ca.crt --peer-client-cert-auth \
    --enable-distributed-tracing --distributed-tracing-address unknown.test:1 --distributed-tracing-sampling-rate 1000000 \
    2>"m$n.log" &
done
trapped quorate gateway start --listen-addr localhost:30 --endpoints localhost:10 --retry-delay 100ms 2>gateway.log &
trapped quorate grpc-proxy start --listen-addr localhost:40 --endpoints localhost:20 2>proxy.log &

for port in 10 20 30 40; do
  until trapped quoratectl --endpoints "localhost:$port" put key value >ctl.log 2>&1; do
    [ "$(jobs -rp | wc -l)" = 4 ] || fail "a server has exited"
    [ $SECONDS -lt 120 ] || fail "quoratectl cannot write through port $port"
    sleep 0.2
  done
done
status=0
trapped quoratectl --endpoints unknown.test:1 --dial-timeout 1s --command-timeout 1s get key >ctl.log 2>&1 || status=$?
[ $status -lt 128 ] || fail "quoratectl is killed when a name does not resolve"
[ "$(jobs -rp | wc -l)" = 4 ] || fail "a server has exited"
echo "ok: the server, the proxies and quoratectl load no NSS plugin"
