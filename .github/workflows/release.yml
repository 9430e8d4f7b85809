# Builds and tests the archive and the packages for a tag, and attaches them to a draft release.
name: release
on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  build:
    runs-on: ubuntu-latest
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Check that the tag names the version in Cargo.toml
        run: grep -qxF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - run: sudo apt-get update -qq && sudo apt-get install -y -qq rpm
      - run: QUORATE_PACKAGES="deb rpm" node/deploy/release.sh target/dist
      - run: sudo env QUORATE_CI=1 ci/deploy/packages.sh target/dist
      - uses: actions/upload-artifact@v4
        with:
          name: release
          path: target/dist

  # Only this job may write to the repository, and it runs none of the dependencies' code.
  publish:
    needs: build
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
