#!/usr/bin/env bash
# Checks formatting, lints, documentation and the dependency rules. To run the tests, use `cargo test --workspace`.
#   ci/lint/check.sh            everything
#   ci/lint/check.sh --quick    all but the steps that compile the workspace with other features, or the Go clients
set -euo pipefail
cd "$(dirname "$(realpath "$0")")/../.."
. ci/lib/needs.sh

on_missing=1
step() { printf '\n== %s\n' "$*"; }

# These variables would override the compiler flags in .cargo/config.toml.
unset RUSTFLAGS CARGO_ENCODED_RUSTFLAGS

case ${1:-} in
  --quick) is_quick=true ;;
  '') is_quick=false ;;
  *) echo "usage: ci/lint/check.sh [--quick]" >&2; exit 2 ;;
esac

step "format"
cargo fmt --all --check
(cd fuzz && cargo fmt --check)
(cd jepsen/clients/rust && cargo fmt --check -p rust-smoke -p fencing -p scheduler)

step "lock files"
# These separate workspaces depend on our packages, so their lock files can go out of date.
for workspace in fuzz jepsen/clients/rust; do
  cargo metadata --manifest-path $workspace/Cargo.toml --locked --format-version 1 >/dev/null
done

step "releases"
ci/lint/versions.py

step "paths of the jobs"
ci/lint/job-paths.py

step "lints"
cargo clippy --workspace --features quorate-sim/grpc --all-targets --locked -- -D warnings

step "documentation"
document() { RUSTDOCFLAGS="-D warnings --cfg madsim" cargo doc --no-deps --locked "$@"; }
document --workspace --features quorate-sim/grpc

step "scripts"
ci/lint/scripts.sh
ci/console/run.sh lint
for module in node/tls/testdata/reference jepsen/clients/go ci/apps/kubernetes ci/apps/libraries ci/etcd/3.7; do
  [ -z "$(gofmt -l $module)" ] || { echo "$module is not formatted: run gofmt"; exit 1; }
done
from_go node/tls/testdata/reference vet .

step "test files"
# A test file runs only if it is a module of its package's test program, or a test program itself.
for file in $(git ls-files '*/tests/*.rs' | grep -E '/tests/[^/]*\.rs$'); do
  package=${file%/tests/*} name=$(basename "$file" .rs)
  if [ ! -e "$package/tests/main.rs" ] || [ "$name" = main ]; then continue; fi
  grep -qx "mod $name;" "$package/tests/main.rs" || grep -qx "name = \"$name\"" "$package/Cargo.toml" || {
    echo "$file is not part of any test program"
    exit 1
  }
done
# The job `ignored-tests` selects the test programs by the name `all`.
for file in $(git grep -lE '#\[(.*, )?ignore\b' -- '*/tests/*.rs' ':!*/src/*' ':!jepsen/clients' ':!ci'); do
  grep -qsx 'name = "all"' "${file%/tests/*}/Cargo.toml" || {
    echo "$file has an ignored test, so its test program must be named \"all\""
    exit 1
  }
done
ci/lint/disabled-tests.py

step "links and paths in the manual"
ci/docs/links.py

step "references of metrics, alerts and findings"
(
  need pyyaml
  ci/docs/references.py
)

step "images"
need pngcheck
ci/docs/images.py

# forbid PACKAGE NAMES [FLAGS]: fails if PACKAGE depends on one of NAMES.
forbid() {
  local package=$1 names=$2
  shift 2
  local tree
  tree=$(cargo tree --locked -p "$package" -e normal --prefix none --format '{p}' "$@" | awk '{print $1}' | sort -u)
  local found
  found=$(grep -xE "$names" <<<"$tree" || true)
  if [ -n "$found" ]; then
    echo "$package must not depend on: ${found//$'\n'/ }"
    exit 1
  fi
  echo "$package: $(wc -l <<<"$tree") packages, none of $names"
}

step "module cycles"
ci/lint/module-cycles.py

step "forbidden dependencies"
# The core is deterministic, so it must not use randomness, clocks or threads.
forbid quorate-core 'tokio|rand|rand_core|getrandom|fjall|tonic|hyper|madsim|tempfile|rustix|libc|mio'
# The simulator runs the server's code without a real network or storage engine.
forbid quorate-sim 'tonic|fuser|aws-lc-sys|fjall|hyper|mio|rustls|object_store|zstd|quorate-cli|quorate-node'
forbid quorate-member 'tonic|tokio|fjall|rustix|getrandom|object_store|zstd|quorate-etcd'
forbid quorate-etcd 'tonic|tokio|fjall|rustix'
forbid quorate-storage 'tonic|hyper|rustls'
# The archive shares the server's HTTP client and cryptography. `cargo update idna_adapter --precise 1.0.0` removes ICU.
forbid quorate-archive 'reqwest|ring|openssl-sys|icu_normalizer|fjall'
# Decoding does no I/O, and both the server and the client wait for it to compile.
forbid quorate-values 'tokio|tonic|prost|zerocopy|quorate-core|quorate-api'
# The checks of `doctor` make no calls and open no store, and the server's build waits for them.
forbid quorate-doctor 'fjall|quorate-client|quorate-storage'
# `quorate dev` reaches its members only as processes and over the network.
forbid quorate-dev 'fjall|quorate-storage|quorate-client' --depth 1
# The server has one cryptography library and one HTTP client, and no part of the simulator.
forbid quorate-node 'ring|openssl-sys|reqwest|madsim|quorate-sim'
# The client does not compile the server.
forbid quorate-cli 'quorate-node|quorate-server|quorate-dev'
forbid quorate-jepsen 'tonic|tokio|fjall|madsim|fuser|quorate-launcher' --no-default-features
# The launcher runs any server with etcd's flags, and the tests of several packages wait for it to compile.
forbid quorate-launcher 'tonic|hyper|quorate-core|quorate-api'
# The backend uses fjall's API, not the libraries that fjall is built from.
if git grep -nE '\b(lsm_tree|sfa)::|(use|crate) (lsm_tree|sfa)\b' -- '*.rs'; then
  echo "no package may use lsm-tree or sfa directly"
  exit 1
fi
grep -q '#!\[no_std\]' core/src/lib.rs || { echo "core/src/lib.rs must contain #![no_std]"; exit 1; }

step "one build"
ci/lint/one-build.py

if ! $is_quick; then
  step "generated code"
  cargo test --locked -p quorate-api --features generate --test generated
  cargo clippy --locked -p quorate-api --features generate --test generated -- -D warnings

  step "lints with mutants"
  # The program quorate-jepsen has no mutants, so it is not linted again.
  cargo clippy -p quorate-sim -p quorate-jepsen --no-default-features --features marks,mutants --all-targets --locked -- -D warnings

  step "documentation with mutants"
  document -p quorate-core -p quorate-sim --features quorate-sim/grpc,marks,mutants

  step "Go benchmarks"
  # `go vet` would analyse all dependencies first. A build reuses the packages that ci/apps/clients.sh compiles.
  need go-load go-lifecycle
fi

echo "all checks passed"
