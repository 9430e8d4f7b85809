#!/bin/sh
# Runs a stable rustdoc with its unstable options allowed, which JSON output needs. Setting the variable for Cargo
# instead would rebuild the dependencies whose build scripts read it.
RUSTC_BOOTSTRAP=1 exec rustdoc "$@"
