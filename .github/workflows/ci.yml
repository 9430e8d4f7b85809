# Runs the merge tier of ci/jobs.toml, and the slow tests of the server and the CLI.
name: ci
on:
  push:
  pull_request:

permissions:
  contents: read

jobs:
  merge:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
      - uses: actions/cache@v5
        with:
          path: |
            ~/.cargo/registry
            ~/.cache/go-build
            ~/go/pkg/mod
            target
          key: target-${{ runner.os }}-${{ hashFiles('Cargo.lock', 'ci/etcd/*/go.sum', '.github/actions/setup/action.yml') }}
      - uses: ./.github/actions/setup
      - run: .ci/run
      - name: Run the jobs that need root
        shell: bash
        run: |
          ci/run --json merge | jq --raw-output '.[] | select(.root).name' |
            xargs sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" ci/run faults:merge

  server-tests:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
      - uses: actions/cache/restore@v5
        with:
          path: |
            ~/.cargo/registry
            ~/.cache/go-build
            ~/go/pkg/mod
            target
          key: target-${{ runner.os }}-${{ hashFiles('Cargo.lock', 'ci/etcd/*/go.sum', '.github/actions/setup/action.yml') }}
      - uses: ./.github/actions/setup
      - run: ci/run server-tests
