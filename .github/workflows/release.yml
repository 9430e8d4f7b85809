# Runs the release tier of ci/jobs.toml for a tag, and builds and tests the release for amd64 and arm64. It attaches the
# archives and the packages to a draft release, and pushes the image and the chart to the repository's registry.
name: release
on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  # Each architecture has its own runner, because recording a profile and testing the unit's sandbox need the real CPU.
  build:
    strategy:
      matrix:
        include:
          - { arch: amd64, runner: ubuntu-24.04 }
          - { arch: arm64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 300
    env:
      ARCH: ${{ matrix.arch }}
      PROFILE_FILE: quorate-${{ matrix.arch }}.profdata
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - name: Check that the tag names the version in Cargo.toml
        run: grep -qxF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - name: Check the chart's version, which also tags the image
        run: |
          grep -qxF "version: ${GITHUB_REF_NAME#v}" node/deploy/helm/Chart.yaml
      - run: sudo apt-get update -qq && sudo apt-get install -y -qq rpm
      - uses: ./.github/actions/setup
      # The profile is published too, because the release cannot be reproduced without it.
      - run: ci/deploy/train.sh "$PROFILE_FILE" && install -D -m 644 -t target/dist "$PROFILE_FILE"
      - run: QUORATE_PROFILE=$PROFILE_FILE QUORATE_PACKAGES="deb rpm" node/deploy/release.sh target/dist
      - run: sudo env "PATH=$PATH" "HOME=$HOME" QUORATE_CI=1 ci/deploy/packages.sh target/dist
      - name: Build the image, and check that it serves and names the commit
        shell: bash
        run: |
          docker build --file node/deploy/Dockerfile --tag "quorate:$ARCH" \
            --build-arg "QUORATE_PROFILE=$PROFILE_FILE" --build-arg "QUORATE_COMMIT=$GITHUB_SHA" \
            --label "org.opencontainers.image.source=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" .
          . ci/deploy/installed.sh
          docker run --detach --name member --network none "quorate:$ARCH"
          wait_for "the image to serve" docker exec member quoratectl put greeting hello
          check_commit "$GITHUB_SHA" docker exec member quorate
          docker save --output target/image.tar "quorate:$ARCH"
      - uses: actions/upload-artifact@v6
        with:
          name: release-${{ matrix.arch }}
          path: target/dist
      - uses: actions/upload-artifact@v6
        with:
          name: image-${{ matrix.arch }}
          path: target/image.tar

  compare-architectures:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      - uses: actions/download-artifact@v8
        with:
          pattern: release-*
          path: target
      - run: tar --extract --file target/release-amd64/*.tar.gz --strip-components 1 --directory target/release-amd64
      - run: QUORATE_CI=1 QUORATE_PROGRAMS=target/release-amd64 ci/deploy/arm64.sh target/release-arm64

  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    steps:
      - uses: actions/checkout@v7
        with:
          # Some jobs build an earlier release from the history.
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/setup
      - run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" ci/run --tier release

  # Only this job may write to the repository and its registry, and it runs none of the dependencies' code.
  publish:
    needs: [build, compare-architectures, check]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          path: target
      - name: Push the image and the chart
        run: |
          for image in target/image-*/image.tar; do docker load --input "$image"; done
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          node/deploy/publish.sh "ghcr.io/${GITHUB_REPOSITORY,,}"
      - name: Create the draft release
        run: |
          cat target/release-*/SHA256SUMS >target/SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --draft --verify-tag --notes "See CHANGELOG.md." \
            target/release-*/quorate* target/SHA256SUMS
