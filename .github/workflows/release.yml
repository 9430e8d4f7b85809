# Runs the release tier of ci/jobs.toml for a tag, builds and tests the archive and the packages, and attaches them to a
# draft release.
name: release
on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  build:
    runs-on: ubuntu-latest
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Check that the tag names the version in Cargo.toml
        run: grep -qxF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - run: sudo apt-get update -qq && sudo apt-get install -y -qq rpm
      - uses: ./.github/actions/setup
      # The profile is published too, because the release cannot be reproduced without it.
      # The version of Rust is that of the Dockerfile, so that the profile also fits the image.
      - run: rustup default 1.95 && rustup component add llvm-tools
      - run: ci/deploy/train.sh target/dist/quorate.profdata
      - run: QUORATE_PROFILE=target/dist/quorate.profdata QUORATE_PACKAGES="deb rpm" node/deploy/release.sh target/dist
      - run: sudo env QUORATE_CI=1 ci/deploy/packages.sh target/dist
      - uses: actions/upload-artifact@v4
        with:
          name: release
          path: target/dist

  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      - run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" ci/run --tier release

  # Only this job may write to the repository, and it runs none of the dependencies' code.
  publish:
    needs: [build, check]
    runs-on: ubuntu-latest
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: release
      - run: gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --draft --verify-tag --notes "See CHANGELOG.md." ./*
        env:
          GH_TOKEN: ${{ github.token }}
