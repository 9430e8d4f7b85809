#!/usr/bin/env bash
# Format, lints, documentation and the forbidden dependencies between packages. Tests are `cargo test --workspace`.
set -euo pipefail
cd "$(dirname "$0")/.."

step() { printf '\n== %s\n' "$*"; }

# .cargo/config.toml says how to compile; a RUSTFLAGS variable would replace it.
unset RUSTFLAGS CARGO_ENCODED_RUSTFLAGS

step "format"
cargo fmt --all --check
(cd fuzz && cargo fmt --check)
(cd jepsen/clients/rust && cargo fmt --check)

step "lock files"
# The workspaces beside this one: what they lock must fit what the packages ask for.
for workspace in fuzz jepsen/clients/rust; do
  cargo metadata --manifest-path $workspace/Cargo.toml --locked --format-version 1 >/dev/null
done

step "lints"
cargo clippy --workspace --all-targets --locked -- -D warnings
cargo clippy -p quorate-sim --features mutants --all-targets --locked -- -D warnings
cargo clippy -p quorate-jepsen --features mutants --all-targets --locked -- -D warnings

step "scripts"
if [ "${QUORATE_CI:-}" = 1 ] && ! command -v shellcheck >/dev/null; then
  apt-get update -qq && apt-get install -y -qq shellcheck
fi
shellcheck ci/{etcd,etcd-flags,kubeadm,nss,sim-coverage,sim-coverage/rustc,takeover}.sh
[ -z "$(gofmt -l node/tls/testdata/reference)" ] || { echo "node/tls/testdata/reference is not formatted: run gofmt"; exit 1; }
CGO_ENABLED=0 go vet -C node/tls/testdata/reference .

step "files of tests"
# Each is a module of its package's test program, or a program itself: one that is neither would never run.
for file in $(git ls-files '*/tests/*.rs' | grep -E '/tests/[^/]*\.rs$'); do
  package=${file%/tests/*} name=$(basename "$file" .rs)
  [ -e "$package/tests/main.rs" ] && [ "$name" != main ] || continue
  grep -qx "mod $name;" "$package/tests/main.rs" || grep -qx "name = \"$name\"" "$package/Cargo.toml" || {
    echo "$file is in no test program"
    exit 1
  }
done

step "documentation"
RUSTDOCFLAGS="-D warnings --cfg madsim" cargo doc --workspace --no-deps --locked

step "links and paths in the manual"
ci/docs-links.py

# forbid PACKAGE NAMES [FLAGS]: fails if PACKAGE depends on one of NAMES.
forbid() {
  local package=$1 names=$2
  shift 2
  local tree
  tree=$(cargo tree --locked -p "$package" -e normal --prefix none --format '{p}' "$@" | awk '{print $1}' | sort -u)
  local found
  found=$(grep -xE "$names" <<<"$tree" || true)
  if [ -n "$found" ]; then
    echo "$package must not depend on:" $found
    exit 1
  fi
  echo "$package: $(wc -l <<<"$tree") packages, none of $names"
}

step "forbidden dependencies"
# What is deterministic draws no entropy, reads no clock and starts no thread.
forbid quorate-core 'tokio|rand|rand_core|getrandom|fjall|tonic|hyper|madsim|tempfile|rustix|libc|mio'
# The simulator runs the real code without the real world.
forbid quorate-sim 'tonic|fjall|hyper|mio|rustls|quorate-cli|quorate-node'
forbid quorate-member 'tonic|tokio|fjall|rustix|getrandom|quorate-etcd'
forbid quorate-etcd 'tonic|tokio|fjall|rustix'
forbid quorate-storage 'tonic|hyper|rustls'
# The client does not compile the server.
forbid quorate-cli 'quorate-node|quorate-server'
forbid quorate-node 'tonic|tokio|fjall|rustix|clap' --no-default-features
forbid quorate-jepsen 'tonic|tokio|fjall|madsim' --no-default-features
grep -q '#!\[no_std\]' core/src/lib.rs || { echo "core/src/lib.rs must say #![no_std]"; exit 1; }

echo "all checks passed"
