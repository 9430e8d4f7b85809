# shellcheck shell=bash
# Functions for the scripts that need programs from outside this repository. Source it from the repository's root.

# Put this before a command to give it its own network and processes. All of them are killed when the command exits.
# shellcheck disable=SC2034 # The calling script uses this variable.
isolated=(unshare --map-root-user --net --mount --pid --fork --kill-child --mount-proc)

# skip REQUIREMENT: exits the script because the requirement is missing. With QUORATE_CI=1, that is a failure.
skip() {
  echo "skipped: this needs $1"
  [ "${QUORATE_CI:-}" != 1 ]
  exit
}

# provide DIRECTORY PACKAGE...: installs packages from conda-forge in target/DIRECTORY unless it has them, and adds their
# programs to PATH.
provide() {
  local prefix
  prefix=$(realpath -m "${CARGO_TARGET_DIR:-target}/$1")
  if [ ! -d "$prefix/bin" ]; then
    command -v micromamba >/dev/null || skip micromamba
    micromamba create --yes --quiet --prefix "$prefix" --channel conda-forge "${@:2}"
  fi
  PATH=$prefix/bin:$PATH
}

# Adds the programs of Kubernetes to PATH: those in the directory QUORATE_KUBERNETES, or else KUBERNETES_VERSION from
# conda-forge.
provide_kubernetes() {
  local version=${KUBERNETES_VERSION:-1.34.3}
  if [ -n "${QUORATE_KUBERNETES:-}" ]; then
    PATH=$(realpath "$QUORATE_KUBERNETES"):$PATH
  else
    provide "kubernetes-$version" "kubernetes-server=$version" "kubernetes-client=$version"
  fi
}
