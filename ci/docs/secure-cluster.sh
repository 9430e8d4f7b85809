# shellcheck shell=bash
# Starts a cluster on loopback with the certificates and the context of docs/operations/deploy.md, for the examples of pages that
# continue from there. As on that page, it then replaces a member. Source this file in a page's shell.

members="m1=127.0.0.1 m2=127.0.0.2 m3=127.0.0.3"
# shellcheck disable=SC2086 # Each member is one argument.
quoratectl cert create pki $members --client root --save-context prod
quoratectl cert create pki --client app,prometheus
export QUORATECTL_CONTEXT=prod

# start_member NAME=HOST FLAG...
start_member() {
  local name=${1%=*} host=${1#*=}
  local files=pki/members/$name
  quorate --name "$name" --initial-cluster m1=https://127.0.0.1:2380,m2=https://127.0.0.2:2380,m3=https://127.0.0.3:2380 \
    --listen-client-urls "https://$host:2379" --advertise-client-urls "https://$host:2379" \
    --listen-peer-urls "https://$host:2380" --initial-advertise-peer-urls "https://$host:2380" \
    --cert-file "$files/server.crt" --key-file "$files/server.key" --client-cert-auth --trusted-ca-file "$files/ca.crt" \
    --peer-cert-file "$files/peer.crt" --peer-key-file "$files/peer.key" \
    --peer-client-cert-auth --peer-trusted-ca-file "$files/peer-ca.crt" "${@:2}" 2>"$name.log" &
}
for member in $members; do start_member "$member"; done

quoratectl user add root --no-password --command-timeout 30s
quoratectl user grant-role root root
quoratectl role add app
quoratectl role grant-permission app readwrite app/ --prefix
quoratectl auth enable

# The directory of m3 stays in `pki`. Members refuse changes during their first five seconds.
sleep 5
quoratectl member add m4 --peer-urls https://127.0.0.4:2380 --command-timeout 30s
quoratectl cert create pki m4=127.0.0.4
start_member m4=127.0.0.4 --initial-cluster-state existing
quoratectl get app/color --context prod --endpoints https://127.0.0.4:2379 --dial-timeout 30s --command-timeout 30s
quoratectl member remove m3 --command-timeout 30s
quoratectl context update prod
members="m1=127.0.0.1 m2=127.0.0.2 m4=127.0.0.4"
