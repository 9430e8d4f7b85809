# shellcheck shell=bash disable=SC2034 # The calling scripts use the variables.
# Builds the programs and installs the tools for all scripts and jobs. Source this file from the repository's root, and
# call `need`. Everything except Debian's packages goes into Cargo's target directory.
#   QUORATE_PROGRAMS   a directory of prebuilt programs; a program that it lacks is built
#   QUORATE_BIN, QUORATECTL_BIN, SIM_BIN, JEPSEN_BIN, QUORATE_LOAD_BIN   one prebuilt program each
#   QUORATE_BUILD      release (the default), dev, unoptimised (the build of `cargo test`), tests (the build of the slow
#                      tests, with the profile `optimised`), or quick (tests, with a release server)
#   QUORATE_CI=1       install missing Debian packages, and fail instead of skipping a test

target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
etcds=$target/etcd
# Go compiles a third faster without inlining and debug information. Such an etcd is kept apart, so that nobody measures it.
if [ "${QUORATE_BUILD:-}" = unoptimised ]; then
  export GOFLAGS="${GOFLAGS:-} '-gcflags=all=-l -dwarf=false' -ldflags=-w"
  etcds+=-unoptimised
fi
# Has a subdirectory for each version of etcd that `need` has provided.
etcds=$(realpath -m "${QUORATE_ETCD_VERSIONS:-$etcds}")
mkdir -p "$target"
# On Debian, only root has programs such as nft in its PATH.
PATH=$PATH:/usr/sbin:/sbin
export PYTHONPATH=$PWD/ci/lib PYTHONDONTWRITEBYTECODE=1
# The developer's current context could send a test's commands to a real cluster.
export QUORATECTL_CONFIG_DIR=$target/no-contexts
unset QUORATECTL_CONTEXT QUORATECTL_PARENT

# Put this before a command to give it its own network, mounts and processes, which all end when the command exits.
isolated=(unshare --net --mount --pid --fork --kill-child --mount-proc)
[ "$EUID" = 0 ] || isolated+=(--map-root-user)

# need NAME...: provides each program, tool or permission. Our programs are named by variables, and tools are in PATH.
need() {
  local name
  for name; do
    case $name in
      quorate) program QUORATE_BIN quorate ;;
      quoratectl) program QUORATECTL_BIN quoratectl ;;
      quorate-jepsen) program JEPSEN_BIN quorate-jepsen ;;
      quorate-load) program QUORATE_LOAD_BIN quorate-load ;;
      quorate-sim) program SIM_BIN quorate-sim ;;
      quorate-sim-marks | quorate-sim-mutants) program SIM_BIN quorate-sim "${name##*-}" ;;
      last-release) released_server "$(ci/lib/releases.py last)" ;;
      go-smoke) from_go jepsen/clients/go build -o "$target/clients/go-smoke" . ;;
      go-bugs | go-cache | go-load | go-lifecycle | go-service | go-reported) from_go jepsen/clients/go build -o "$target/clients/$name" "./${name#go-}" ;;
      go-libraries)
        from_go ci/apps/libraries build -o "$target/libraries/buggy/" ./...
        from_go ci/apps/libraries build -modfile fixed.mod -o "$target/libraries/fixed/" ./...
        ;;
      jetcd)
        need java mvn
        rm -rf "$target/clients/jetcd"
        mvn --batch-mode --quiet --file jepsen/clients/java/pom.xml -DoutputDirectory="$target/clients/jetcd" \
          validate dependency:copy-dependencies >&2
        javac --release 25 -cp "$target/clients/jetcd/*" -d "$target/clients/jetcd" jepsen/clients/java/Registry.java
        ;;
      rust-smoke) rust_clients build --quiet ;;

      etcd-3.[4-7]) ci/lib/etcd.sh "${name#etcd-}" >/dev/null ;;
      etcd-suites)
        from_go ci/etcd/3.7 test -c -o "$target/etcd-suites/e2e.test" go.etcd.io/etcd/tests/v3/e2e
        from_go ci/etcd/3.7 test -c -o "$target/etcd-suites/common.test" -tags e2e go.etcd.io/etcd/tests/v3/common
        from_go ci/etcd/3.7 test -c -o "$target/etcd-suites/robustness.test" ./robustness
        ;;
      kubernetes) kubernetes "${KUBERNETES_VERSION:-1.34.3}" ;;
      kube-apiserver | kube-controller-manager) kubernetes_server "$name" ;;
      kubernetes-model) from_go ci/apps/kubernetes test -c -vet=off -o "$target/kubernetes/model.test" ./model ;;
      helm) from_conda "kubernetes-helm=${HELM_VERSION:-4.2.0}" ;;
      llvm-tools)
        # Only the tools of rustc's own LLVM version can read its coverage profiles. rustup may have installed them.
        local llvm
        llvm=$(rustc -vV | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')
        PATH=$(rustc --print target-libdir)/../bin:$PATH
        [[ $(llvm-cov --version 2>/dev/null) == *"LLVM version $llvm."* ]] || from_conda "llvm-tools=$llvm"
        ;;
      arm64-compilers)
        from_debian aarch64-linux-gnu-gcc gcc-aarch64-linux-gnu
        [ -f /usr/aarch64-linux-gnu/lib/libc.a ] || from_debian /usr/aarch64-linux-gnu/lib/libc.a libc6-dev-arm64-cross
        [ -d "$(rustc --print target-libdir --target aarch64-unknown-linux-gnu)" ] ||
          skip "Rust's library for arm64: rustup target add aarch64-unknown-linux-gnu"
        ;;
      macos-rust)
        [ -d "$(rustc --print target-libdir --target aarch64-apple-darwin)" ] ||
          from_conda rust-std-aarch64-apple-darwin=1.96 rust=1.96
        ;;
      java) has_version javac 25 || from_conda openjdk=25 ;;
      node) has_version node 26 || from_conda nodejs=26 ;;
      cargo-deny) from_conda cargo-deny==0.19.0 ;;
      minio) from_conda minio-server==2025.01.20.14.49.07 ;;
      seaweedfs) from_conda seaweedfs==4.18 ;;
      actionlint) from_conda actionlint==1.7.12 ;;
      coredns==* | postgresql==* | traefik==* | vault==*) from_conda "$name" ;;
      patroni==*) from_pypi "patroni-${name#*==}" --constraint ci/apps/scenarios/constraints.txt "patroni[etcd3,psycopg3]==${name#*==}" ;;
      python-etcd)
        # Its tests call assertEquals, which Python 3.12 has removed.
        from_conda python=3.11
        from_pypi clients/python-etcd -r ci/apps/python-etcd/requirements.txt
        ;;
      python-etcd3) from_pypi clients/venv-python -r jepsen/clients/python/requirements.txt ;;
      protoc) from_pypi clients/venv-rust -r jepsen/clients/rust/requirements.txt ;;
      python-etcd3gw) from_pypi clients/etcd3gw etcd3gw==2.8.0 ;;
      python-linters) from_pypi lint/venv -r ci/lint/requirements.txt ;;
      tree-sitter) from_pypi tree-sitter -r ci/sim/mechanical/requirements.txt ;;
      pyyaml) from_pypi pyyaml pyyaml==6.0.5 ;;
      node-etcd3) from_npm clients/node jepsen/clients/node ;;
      console-tools) from_npm console ci/console ;;

      chromium | curl | debootstrap | faketime | fish | haproxy | jq | lsof | openssl | pngcheck | prometheus | shellcheck | strace | zsh) from_debian "$name" "$name" ;;
      age) from_debian age-keygen age ;;
      cfssl) from_debian cfssl golang-cfssl ;;
      dig) from_debian dig bind9-dnsutils ;;
      ip) from_debian ip iproute2 ;;
      nft) from_debian nft nftables ;;
      ps) from_debian ps procps ;;
      qemu-aarch64) from_debian qemu-aarch64 qemu-user ;;
      rpmbuild) from_debian rpmbuild rpm ;;
      go | micromamba | mvn) type -P "$name" >/dev/null || skip "$name" ;;

      namespaces) need ip; "${isolated[@]}" true || skip "permission to create namespaces" ;;
      machines) need root namespaces; machine_image ;;
      root) [ "$EUID" = 0 ] || skip root ;;
      idle) ;; # ci/run waits for its background jobs first.
      *) echo "ci/lib/needs.sh does not know how to provide '$name'" >&2; exit 2 ;;
    esac
  done
}

# skip REQUIREMENT: exits the script because the requirement is missing. With QUORATE_CI=1, that is a failure. A script
# that must never be skipped sets on_missing to its exit code.
skip() {
  echo "skipped: this needs $1"
  [ "${QUORATE_CI:-}" != 1 ] || exit "${on_missing:-1}"
  exit "${on_missing:-0}"
}

# has_version PROGRAM MAJOR: succeeds if the program is installed, and its major version is MAJOR or later.
has_version() {
  [[ $("$1" --version 2>/dev/null) =~ [0-9]+ ]] && [ "${BASH_REMATCH[0]}" -ge "$2" ]
}

# program VARIABLE PROGRAM [FEATURE]: exports the absolute path of one of our programs, and builds it if necessary.
program() {
  local path=${!1:-} file=$2${3:+-$3} directory
  if [ -n "${QUORATE_PROGRAMS:-}" ] && [ ! -d "$QUORATE_PROGRAMS" ]; then
    echo "QUORATE_PROGRAMS must name a directory, but it is '$QUORATE_PROGRAMS'" >&2
    exit 2
  fi
  for directory in "${QUORATE_PROGRAMS:-}" "${QUORATE_BUILT:-}"; do
    if [[ -z $path && -n $directory && -x $directory/$file ]]; then path=$directory/$file; fi
  done
  if [ -z "$path" ]; then
    path=$(build_program "${@:2}") || return
    # ci/run keeps the programs of a run in this directory, so that later jobs do not wait for Cargo's lock.
    if [ -n "${QUORATE_BUILT:-}" ]; then
      install -D "$path" "$QUORATE_BUILT/$$" && mv "$QUORATE_BUILT/$$" "$QUORATE_BUILT/$file"
      path=$QUORATE_BUILT/$file
    fi
  fi
  [ -f "$path" ] || path=$(type -P "$path") || { echo "$1 must name a program, but it is '${!1}'" >&2; return 2; }
  export "$1=$(realpath --no-symlinks "$path")"
}

# build_program PROGRAM [FEATURE]: builds one of our programs, and prints its path.
build_program() {
  local profile=${QUORATE_BUILD:-release} targets=(--bin "$1")
  case $profile/$1 in
    quick/quorate) profile=release ;;
    # ci/lint/one-build.py checks that these two reuse the build of the tests.
    unoptimised/*) profile=dev ;;
    quick/* | tests/*) profile=optimised ;;
  esac
  [ $# -eq 1 ] || targets=(--package "$1" --features "$2")
  cargo build --locked --profile "$profile" "${targets[@]}" >&2 && echo "$target/${profile/#dev/debug}/$1"
}

# released_server COMMIT: builds the server of a release from the Git history, as releases/quorate-COMMIT.
released_server() {
  local source=$target/releases/source profile=release
  [ ! -x "$target/releases/quorate-$1" ] || return 0
  [ "${QUORATE_BUILD:-}" != dev ] || profile=dev
  git cat-file -e "$1^{commit}" || skip "the Git history back to $1"
  rm -rf "$source" && mkdir -p "$source"
  # Without new modification times, Cargo would reuse the build of another release.
  git archive "$1" | tar --extract --touch --directory "$source"
  (cd "$source" && cargo build --locked --profile "$profile" --bin quorate --target-dir ../build) >&2
  mv "$target/releases/build/${profile/#dev/debug}/quorate" "$target/releases/quorate-$1"
}

# kubernetes VERSION: adds the programs of Kubernetes to PATH, from the directory QUORATE_KUBERNETES if that is set.
kubernetes() {
  if [ -n "${QUORATE_KUBERNETES:-}" ]; then
    PATH=$(realpath "$QUORATE_KUBERNETES"):$PATH
  else
    from_conda "kubernetes-server=$1" "kubernetes-client=$1"
  fi
}

# kubernetes_server PROGRAM: adds a server of Kubernetes to PATH. conda-forge lacks the newest release, so Go builds the
# version in ci/apps/kubernetes/go.mod, unless QUORATE_KUBERNETES or KUBERNETES_VERSION selects another one. A script that
# also needs `kubernetes`, for kubectl, must name that first.
kubernetes_server() {
  if [ -n "${QUORATE_KUBERNETES:-}${KUBERNETES_VERSION:-}" ]; then
    need kubernetes
  else
    from_go ci/apps/kubernetes build -o "$target/kubernetes/" "k8s.io/kubernetes/cmd/$1"
    PATH=$target/kubernetes:$PATH
  fi
}

# machine_image: exports QUORATE_MACHINE_IMAGE, the root directory that ci/lib/machines.py boots. Building it takes minutes.
machine_image() {
  local suite=trixie packages=systemd,systemd-sysv,dbus,iproute2,procps,curl,jq,sudo,python3,rpm,man-db,zsh,fish
  packages+=,docker.io,docker-cli,docker-compose,docker-buildx,containerd,containernetworking-plugins,conntrack
  packages+=,iptables,nftables,ca-certificates,openssh-server,prometheus
  local keyring=/usr/share/keyrings/debian-archive-keyring.gpg image
  image=$target/machines/$suite-$(cksum <<<"$packages" | cut -d ' ' -f 1)
  export QUORATE_MACHINE_IMAGE=$image
  [ ! -d "$image" ] || return 0
  need debootstrap
  [ -f $keyring ] || from_debian $keyring debian-archive-keyring
  # The image has setuid programs that get no updates, so the host's other users must not reach it.
  install -d -m 700 "$target/machines"
  (
    flock 9
    [ ! -d "$image" ] || exit 0
    rm -rf "$image.partial"
    # In these namespaces, an interrupted build leaves no mounts behind.
    timeout --foreground --signal KILL 1800 unshare --mount --pid --fork --kill-child --mount-proc \
      debootstrap --variant=minbase --keyring=$keyring --include=$packages $suite "$image.partial" >&2 &&
      mv "$image.partial" "$image"
  ) 9<"$target/machines"
}

# from_debian PROGRAM PACKAGE: installs the package if the program is missing.
from_debian() {
  ! type -P "$1" >/dev/null || return 0
  { [ "${QUORATE_CI:-}" = 1 ] && apt_get update && apt_get install --yes --no-install-recommends "$2"; } ||
    skip "$1, from the package $2"
}

# apt_get ARGUMENT...: runs apt-get as root, for one job at a time. Nothing else in ci/ uses sudo.
apt_get() {
  local sudo=()
  [ "$EUID" = 0 ] || sudo=(sudo)
  flock --close "$target" "${sudo[@]}" env DEBIAN_FRONTEND=noninteractive apt-get -qq -o DPkg::Lock::Timeout=600 "$@" >&2
}

# from_conda PACKAGE...: installs packages from conda-forge, and adds their programs to PATH.
from_conda() {
  local prefix=$target/conda/${1%%=*}-${1##*=}
  if [ ! -e "$prefix/.installed" ]; then
    need micromamba
    rm -rf "$prefix"
    micromamba create --yes --quiet --prefix "$prefix" --channel conda-forge "$@" >&2
    touch "$prefix/.installed"
  fi
  PATH=$prefix/bin:$PATH
}

# from_pypi DIRECTORY PIP-ARGUMENT...: installs packages in a virtual environment, and adds its programs to PATH.
from_pypi() {
  # An environment keeps the Python that created it, so it is replaced after an upgrade of Python.
  if [ "$("$target/$1/bin/python" -c 'import pip, sys; print("Python", sys.version.split()[0])' 2>/dev/null)" != "$(python3 --version)" ]; then
    python3 -m venv --clear "$target/$1" || skip "Python's venv module, from the package python3-venv"
  fi
  "$target/$1/bin/python" -m pip install --quiet --disable-pip-version-check "${@:2}" >&2
  PATH=$target/$1/bin:$PATH
}

# from_npm DIRECTORY SOURCE: installs the packages that SOURCE has locked, and adds their programs to PATH. It also copies
# the scripts of SOURCE, because Node.js looks for packages next to the importing file.
from_npm() {
  local copy=$target/$1
  need node
  mkdir -p "$copy"
  rm -f "$copy"/*.js
  cp "$2"/*.js "$2"/package*.json "$copy"
  if ! cmp -s "$2/package-lock.json" "$copy/node_modules/.installed"; then
    (cd "$copy" && npm ci --ignore-scripts --no-audit --no-fund --loglevel=error) >&2
    cp "$2/package-lock.json" "$copy/node_modules/.installed"
  fi
  PATH=$copy/node_modules/.bin:$PATH
}

# rust_clients COMMAND ARGUMENT...: runs Cargo on the programs that use the etcd-client crate. All commands select the same
# targets, so that the dependencies have the same features and are compiled once.
rust_clients() {
  need protoc
  cargo "$1" --locked --workspace --all-targets --target-dir "$target/clients/rust" \
    --manifest-path jepsen/clients/rust/Cargo.toml "${@:2}"
}

# from_go MODULE COMMAND ARGUMENT...: runs a Go command. All builds of a tier use the same flags, so that they share Go's cache.
from_go() {
  need go
  # The compiler is faster if it collects garbage less often.
  GOGC=400 CGO_ENABLED=0 go "$2" -C "$1" -mod=readonly -buildvcs=false "${@:3}"
}
