# Runs the README's commands on a Mac. No release depends on this workflow.
name: macos
on:
  schedule:
    - cron: "47 1 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  readme:
    runs-on: macos-15
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          cache: false
      - name: Select the version of Rust
        run: rustup toolchain install 1.100 --no-self-update --profile minimal && rustup default 1.100
      - run: cargo build --locked
      - run: ci/docs/first-steps.sh target/debug
      - run: cargo run --locked -p quorate-sim -- search --minutes 1
      - name: The run without fsync must fail
        run: |
          cargo run --locked -p quorate-sim -- search --unsafe-no-fsync --members 3 --seeds 20..40 || test $? = 1
          test -s sim-results/report.html
      # This runs the corrected form of the README's program, because a seed does not always expose the bug on real servers.
      - run: target/debug/quorate dev --chaos --seed 0 -- go -C jepsen/clients/go run ./bugs lock
