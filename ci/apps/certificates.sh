#!/usr/bin/env bash
# Runs `quoratectl cert` with certificate authorities (CAs) from OpenSSL, cfssl and kubeadm. OpenSSL, Go and Java verify
# the certificates before and after a renewal. The table of CAs is in ci/apps/certificates.py.
#   ci/apps/certificates.sh [ROW...]
# Variables:
#   QUORATECTL_BIN       the program to test; otherwise a release build
#   QUORATE_KUBERNETES   a directory with kubeadm; otherwise micromamba installs it
set -euo pipefail
cd "$(dirname "$(realpath "$0")")/../.."
. ci/lib/needs.sh

need cfssl java kubernetes openssl quoratectl

tmp=$(mktemp -d)
trap 'rm -rf "$tmp"' EXIT
from_go ci/apps/certificates build -o "$tmp/verify-go" verify.go
ln -s "$QUORATECTL_BIN" "$tmp/quoratectl"
PATH=$tmp:$PATH python3 -u ci/apps/certificates.py "$tmp" "$@"
