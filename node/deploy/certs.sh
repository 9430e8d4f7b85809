#!/usr/bin/env bash
# Creates a certificate authority (CA) and one certificate signed by it, for experiments. Members use the certificate as
# their server and peer certificate, and clients use it as their client certificate.
#   node/deploy/certs.sh DIRECTORY NAME_OR_ADDRESS...
set -euo pipefail
umask 077

folder=${1:?the folder to write to}
shift
mkdir -p "$folder"
cd "$folder"

names=()
for name in localhost 127.0.0.1 "$@"; do
  case $name in
    *[!0-9.]*) names+=("DNS:$name") ;;
    *) names+=("IP:$name") ;;
  esac
done
key=(-newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes)
openssl req -x509 "${key[@]}" -keyout ca.key -out ca.crt -days 3650 -subj "/CN=Quorate CA" 2>/dev/null
openssl req -new "${key[@]}" -keyout tls.key -out tls.csr -subj "/O=Quorate" 2>/dev/null
openssl x509 -req -in tls.csr -CA ca.crt -CAkey ca.key -CAcreateserial -out tls.crt -days 365 2>/dev/null -extfile <(
  printf 'subjectAltName=%s\n' "$(IFS=,; echo "${names[*]}")"
  printf 'extendedKeyUsage=serverAuth,clientAuth\n'
)
rm tls.csr ca.srl
