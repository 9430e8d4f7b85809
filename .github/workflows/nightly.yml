# Runs each job of the release and nightly tiers of ci/jobs.toml on its own machine, and a simulator campaign on eight more.
name: nightly
on:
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
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    outputs:
      jobs: ${{ steps.table.outputs.jobs }}
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/setup
      - id: table
        run: |
          jobs=$(ci/run --json --tier release nightly)
          echo "jobs=$jobs" >>"$GITHUB_OUTPUT"
      - name: Build the programs that the jobs share
        run: |
          . ci/lib/needs.sh
          QUORATE_BUILT=programs need quorate quoratectl quorate-jepsen quorate-load quorate-sim
      - uses: actions/upload-artifact@v4
        with:
          name: programs
          path: programs
          retention-days: 3

  job:
    name: ${{ matrix.name }}
    needs: build
    runs-on: ubuntu-24.04
    strategy:
      fail-fast: false
      matrix:
        include: ${{ fromJSON(needs.build.outputs.jobs) }}
    env:
      QUORATE_PROGRAMS: ${{ github.workspace }}/target/programs
      JOB: ${{ matrix.name }}
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - uses: ./.github/actions/setup
      - uses: actions/download-artifact@v4
        with:
          name: programs
          path: target/programs
      - run: chmod +x target/programs/*
      - if: ${{ !matrix.root }}
        run: ci/run "$JOB"
      - if: matrix.root
        run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" ci/run "$JOB"

  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/setup
      - run: |
          . ci/lib/needs.sh
          QUORATE_CI=1 need cargo-deny
          cargo-deny --locked check --config ci/lint/deny.toml advisories

  simulate:
    runs-on: ubuntu-24.04
    timeout-minutes: 350
    strategy:
      fail-fast: false
      matrix:
        shard: [0, 1, 2, 3, 4, 5, 6, 7]
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/setup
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
          ci/sim/campaign.sh "${SEEDS:-$((day * 100000))..$((day * 100000 + 80000))}" --scheduler queue \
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
