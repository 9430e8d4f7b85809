# shellcheck shell=bash
# Starts three members on loopback with the certificates and the context of docs/operations/deploy.md, for the examples of
# pages that continue from there. Source this file in a page's shell.

members="m1=127.0.0.1 m2=127.0.0.2 m3=127.0.0.3"
# shellcheck disable=SC2086 # Each member is one argument.
quoratectl cert create pki $members --client root --save-context prod
quoratectl cert create pki --client app,prometheus
export QUORATECTL_CONTEXT=prod

for member in $members; do
  name=${member%=*} host=${member#*=}
  files=pki/members/$name
  quorate --name "$name" --initial-cluster m1=https://127.0.0.1:2380,m2=https://127.0.0.2:2380,m3=https://127.0.0.3:2380 \
    --listen-client-urls "https://$host:2379" --advertise-client-urls "https://$host:2379" \
    --listen-peer-urls "https://$host:2380" --initial-advertise-peer-urls "https://$host:2380" \
    --cert-file "$files/server.crt" --key-file "$files/server.key" --client-cert-auth --trusted-ca-file "$files/ca.crt" \
    --peer-cert-file "$files/peer.crt" --peer-key-file "$files/peer.key" \
    --peer-client-cert-auth --peer-trusted-ca-file "$files/peer-ca.crt" 2>"$name.log" &
done

quoratectl user add root --no-password --command-timeout 30s
quoratectl user grant-role root root
quoratectl role add app
quoratectl role grant-permission app readwrite app/ --prefix
quoratectl auth enable
