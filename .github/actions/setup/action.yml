name: setup
description: Prepares a runner for Cargo and ci/run.
runs:
  using: composite
  steps:
    # A newer Clippy could fail on unchanged code. Keep the version equal to that in node/deploy/Dockerfile, because a
    # release's profile must also fit the image. Commands under sudo get this version if they keep PATH and HOME.
    - name: Select the version of Rust
      shell: bash
      env:
        VERSION: "1.100"
      run: |
        rustup toolchain install "$VERSION" --no-self-update --profile minimal --component clippy,rustfmt,llvm-tools \
          --target aarch64-apple-darwin,aarch64-unknown-linux-gnu
        rustup default "$VERSION"
    - uses: actions/setup-go@v6
      with:
        go-version: "1.27"
        cache: false
    - uses: actions/setup-python@v6
      with:
        python-version-file: .python-version
    - uses: actions/setup-node@v6
      with:
        node-version: "26"
    - uses: actions/setup-java@v5
      with:
        distribution: temurin
        java-version: "25"
    - name: Select the version of Maven
      shell: bash
      env:
        VERSION: "3.10.3"
      run: |
        cd "$RUNNER_TEMP"
        mvn --batch-mode --quiet org.apache.maven.plugins:maven-dependency-plugin:3.11.0:unpack \
          -Dartifact="org.apache.maven:apache-maven:$VERSION:tar.gz:bin" -DoutputDirectory=.
        echo "$PWD/apache-maven-$VERSION/bin" >>"$GITHUB_PATH"
    - uses: mamba-org/setup-micromamba@v3
    - name: Allow user namespaces, which Ubuntu restricts
      shell: bash
      run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
    # In a user namespace, root has no privilege over the runner's files, and the home directory has mode 750.
    - name: Let jobs under sudo reach the checkout
      shell: bash
      run: chmod o+x "$HOME"
    - name: Load the kernel modules for containers, which the machines of ci/lib/machines.py may not load
      shell: bash
      run: sudo modprobe --all overlay br_netfilter
