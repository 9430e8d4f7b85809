# Runs each job of the release and nightly tiers of ci/jobs.toml on its own machine, and a search of the simulator on eight more.
name: nightly
on:
  schedule:
    - cron: "17 1 * * *"
  workflow_dispatch:
    inputs:
      seeds:
        description: "Seeds A..B of the simulator, instead of fresh ones"

permissions:
  contents: read

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    outputs:
      jobs: ${{ steps.table.outputs.jobs }}
    steps:
      - uses: actions/checkout@v7
      - uses: ./.github/actions/setup
      - id: table
        run: |
          jobs=$(ci/run --json --tier release nightly)
          echo "jobs=$jobs" >>"$GITHUB_OUTPUT"
      - name: Build the programs that the jobs share
        run: |
          . ci/lib/needs.sh
          QUORATE_BUILT=programs need quorate quoratectl quorate-jepsen quorate-load quorate-sim
      - uses: actions/upload-artifact@v6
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
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
      - uses: ./.github/actions/setup
      - uses: actions/download-artifact@v8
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
      - uses: actions/checkout@v7
      - uses: ./.github/actions/setup
      - run: |
          . ci/lib/needs.sh
          QUORATE_CI=1 need cargo-deny
          cargo-deny --locked check --config ci/lint/deny.toml advisories

  simulate:
    runs-on: ubuntu-24.04
    timeout-minutes: 150
    strategy:
      fail-fast: false
      matrix:
        shard: [0, 1, 2, 3, 4, 5, 6, 7]
    steps:
      - uses: actions/checkout@v7
      - uses: ./.github/actions/setup
      - name: Search
        env:
          SEEDS: ${{ inputs.seeds }}
        run: >
          cargo run --locked --release -p quorate-sim -- search --minutes 60 --scheduler queue
          --shard ${{ matrix.shard }}/${{ strategy.job-total }} ${SEEDS:+--seeds "$SEEDS"}
      - uses: actions/upload-artifact@v6
        if: always()
        with:
          name: shard-${{ matrix.shard }}
          path: sim-results
          overwrite: true

  simulation-verdict:
    needs: simulate
    if: ${{ !cancelled() }}
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7
      - uses: ./.github/actions/setup
      - uses: actions/download-artifact@v8
        with:
          pattern: shard-*
          path: shards
      - run: cargo run --locked -p quorate-sim -- search --merge shards/*
      - if: always()
        run: cat sim-results/summary.md >>"$GITHUB_STEP_SUMMARY"
      - uses: actions/upload-artifact@v6
        if: always()
        with:
          name: sim-results
          path: sim-results
          overwrite: true
