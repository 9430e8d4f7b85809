# Runs the checks required for a merge on every push, and simulates new seeds every night.
name: ci
on:
  push:
  pull_request:
  schedule:
    - cron: "17 1 * * *"
  workflow_dispatch:
    inputs:
      seeds:
        description: "Seeds A..B of the simulator"
        default: "0..20000"

permissions:
  contents: read

jobs:
  merge:
    if: github.event_name == 'push' || github.event_name == 'pull_request'
    runs-on: ubuntu-latest
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
      - uses: actions/cache@v4
        with:
          path: |
            ~/.cargo/registry
            ~/.cache/go-build
            ~/go/pkg/mod
            target
          key: target-${{ runner.os }}-${{ hashFiles('Cargo.lock', 'ci/etcd/*/go.sum') }}
      - uses: mamba-org/setup-micromamba@v2
      # The script installs packages, and the runbook tests create namespaces with several users.
      - run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" bash .ci/run

  simulate:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-latest
    timeout-minutes: 350
    strategy:
      fail-fast: false
      matrix:
        shard: [0, 1, 2, 3, 4, 5, 6, 7]
    steps:
      - uses: actions/checkout@v4
      # An interrupted shard resumes where it stopped, because the ledger records the finished seeds of each commit.
      - uses: actions/cache/restore@v4
        with:
          path: ledger
          key: ledger-${{ github.sha }}-${{ matrix.shard }}-${{ github.run_id }}-${{ github.run_attempt }}
          restore-keys: ledger-${{ github.sha }}-${{ matrix.shard }}-
      - name: Simulate
        # Naming the shell enables pipefail, so that tee does not hide a failing seed.
        shell: bash
        env:
          SEEDS: ${{ inputs.seeds }}
        run: |
          day=$(($(date +%s) / 86400))
          ci/sim/campaign.sh "${SEEDS:-$((day * 100000))..$((day * 100000 + 80000))}" \
            --shard ${{ matrix.shard }}/${{ strategy.job-total }} --minutes 300 --ledger ledger --require-marks | tee sim.txt
      # Always save the ledger. Plain actions/cache would not save it if the shard failed or timed out.
      - uses: actions/cache/save@v4
        if: always()
        with:
          path: ledger
          key: ledger-${{ github.sha }}-${{ matrix.shard }}-${{ github.run_id }}-${{ github.run_attempt }}
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: failure-${{ matrix.shard }}
          path: |
            sim.txt
            ledger
