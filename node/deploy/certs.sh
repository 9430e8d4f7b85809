#!/usr/bin/env bash
# Creates a certificate authority (CA) and one certificate signed by it, for experiments. Members use the certificate as
# their server and peer certificate, and clients use it as their client certificate.
# An existing CA in the directory is reused. For production, use "quoratectl cert create".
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
    *:*) names+=("IP:$name") ;;
    *[!0-9.]*) names+=("DNS:$name") ;;
    *) names+=("IP:$name") ;;
  esac
done
key=(-newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes)
work=$(mktemp -d)
trap 'rm -r "$work"' EXIT
# Shows the output of openssl only if it fails.
ssl() { openssl "$@" 2>"$work/log" || { cat "$work/log" >&2; exit 1; }; }

if [ ! -e ca.crt ] && [ ! -e ca.key ]; then
  # Strict clients, such as Python's, refuse a CA without a key usage.
  ssl req -x509 "${key[@]}" -keyout ca.key -out ca.crt -days 3650 -subj "/CN=Quorate CA" \
    -addext keyUsage=critical,keyCertSign,cRLSign
elif [ ! -e ca.crt ] || [ ! -e ca.key ]; then
  echo "$folder has only one of ca.crt and ca.key: put the other back, or use a new directory for a new CA" >&2
  exit 1
fi
ssl req -new "${key[@]}" -keyout "$work/tls.key" -out "$work/tls.csr" -subj "/O=Quorate"
ssl x509 -req -in "$work/tls.csr" -CA ca.crt -CAkey ca.key -CAserial "$work/serial" -CAcreateserial \
  -out "$work/tls.crt" -days 365 -extfile <(
  printf 'subjectAltName=%s\n' "$(IFS=,; echo "${names[*]}")"
  printf 'extendedKeyUsage=serverAuth,clientAuth\n'
)
# Unlike mv, cp keeps the owner and mode of existing files.
cp "$work/tls.key" "$work/tls.crt" .
