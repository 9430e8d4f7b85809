#!/usr/bin/env bash
# Runs a real kube-apiserver on three members with TLS, and kills the leader with SIGKILL while it creates 600 objects.
# Every request must succeed, and a list and a watch must show every object.
#   QUORATE_BIN: the server to test (default: a release build)
#   QUORATE_KUBERNETES: a directory with kube-apiserver
#   KUBERNETES_VERSION: a version from conda-forge. By default, Go builds the newest API server in about ten minutes.
set -euo pipefail
cd "$(dirname "$(realpath "$0")")/../.."
. ci/lib/needs.sh

if [ "${1:-}" != --inside ]; then
  need namespaces curl openssl kube-apiserver quorate
  exec "${isolated[@]}" ci/apps/kubernetes.sh --inside
fi

ip link set lo up
. ci/lib/members.sh
node/deploy/certs.sh "$tmp"
cd "$tmp"
tls=(--cert-file tls.crt --key-file tls.key --trusted-ca-file ca.crt --client-cert-auth)
scheme=https port_step=10
member_page() { curl -s --cacert ca.crt --cert tls.crt --key tls.key "https://$(client_address "$1")$2"; }
three_members "$QUORATE_BIN" kubernetes 10 --watch-progress-notify-interval 5s "${tls[@]}" "${tls[@]/#--/--peer-}"

openssl genrsa -out accounts.key 2048 2>/dev/null
openssl rsa -in accounts.key -pubout -out accounts.pub 2>/dev/null
echo 'token,admin,admin,system:masters' >tokens.csv
kube-apiserver --etcd-servers https://127.0.0.1:10,https://127.0.0.1:20,https://127.0.0.1:30 --etcd-cafile ca.crt \
  --etcd-certfile tls.crt --etcd-keyfile tls.key --bind-address 127.0.0.1 --advertise-address 127.0.0.1 --secure-port 443 \
  --cert-dir api --token-auth-file tokens.csv --authorization-mode RBAC --service-cluster-ip-range 10.96.0.0/16 \
  --service-account-issuer https://127.0.0.1 --service-account-signing-key-file accounts.key \
  --service-account-key-file accounts.pub --endpoint-reconciler-type none >api.log 2>&1 &
api() { curl -sk -m 30 -H 'Authorization: Bearer token' -H 'Content-Type: application/json' "https://127.0.0.1$1" "${@:2}"; }
failed() {
  echo "$1"
  tail -n 20 api.log m?.log
  exit 1
}

for _ in {1..60}; do
  [ "$(api /readyz)" != ok ] || break
  sleep 1
done
[ "$(api /readyz)" = ok ] || failed "the API server is not ready after a minute"
objects=/api/v1/namespaces/default/configmaps
api "$objects?watch=1" -N -m 600 >watched &
create() {
  local n status
  for n in $(seq "$1" "$2"); do
    status=$(api "$objects" -o answer -w '%{http_code}' -d "{\"metadata\":{\"name\":\"object-$n\"},\"data\":{\"n\":\"$n\"}}")
    [ "$status" = 201 ] || failed "object $n: status $status: $(cat answer)"
  done
}
create 1 200
leader=
for n in 1 2 3; do
  metrics=$(member_page "$n" /metrics)
  [[ $metrics != *$'\netcd_server_is_leader 1'* ]] || leader=$n
done
kill -9 "${pids[${leader:?no member is the leader}]}"
create 201 500
start_member "$leader"
create 501 600

listed=$(api "$objects" | grep -c '"name": "object-')
[ "$listed" = 600 ] || failed "$listed of 600 objects are listed"
for _ in {1..50}; do
  seen=$(grep -c '"type":"ADDED".*"name":"object-' watched) || true
  [ "$seen" != 600 ] || break
  sleep 0.2
done
[ "$seen" = 600 ] || failed "$seen of 600 objects were watched"
echo "ok: 600 objects were created, listed and watched while the leader was killed"
