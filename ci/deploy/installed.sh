# shellcheck shell=bash
# Checks of installed programs, which ci/deploy/packages.sh and ci/deploy/install.sh share. The checks use the programs in PATH and
# their default ports, so run them in a private network namespace. They write logs to the working directory.

fail() {
  echo "FAILED: $1"
  tail -n 10 ./*.log 2>/dev/null
  exit 1
}

# expect WHAT EXPECTED ACTUAL: fails unless the two values are equal.
expect() {
  [ "$2" = "$3" ] || fail "$1: expected '$2', but found '$3'"
}

# wait_for WHAT COMMAND...: runs COMMAND until it succeeds, and fails after a minute.
wait_for() {
  local what=$1 deadline=$((SECONDS + 60))
  shift
  until "$@" >wait.log 2>&1; do
    [ "$SECONDS" -lt "$deadline" ] || fail "timed out waiting for $what"
    sleep 0.1
  done
}

has_exited() {
  ! kill -0 "$1" 2>/dev/null
}

# check_commit COMMIT COMMAND...: checks that `COMMAND --version` names the commit.
check_commit() {
  expect "the commit of ${*:2}" "${1:0:7}" "$("${@:2}" --version | sed -nE 's/^Git SHA: (.{7}).*/\1/p')"
}

# check_dev COMMAND...: checks that `COMMAND dev` serves with five members, and stops on SIGINT. COMMAND is `quorate`,
# or a command such as setpriv that replaces itself with `quorate`.
check_dev() {
  # Bash starts background commands with SIGINT ignored.
  env --default-signal=INT "$@" dev --members 5 >dev.log 2>&1 &
  local dev=$!
  wait_for "quorate dev to print its endpoints" grep -q '127.0.0.1:2379' dev.log
  wait_for "quorate dev to serve" quoratectl put greeting hello
  expect "the value in quorate dev" hello "$(quoratectl get greeting --print-value-only)"
  expect "the number of members" 5 "$(quoratectl member list | wc -l)"
  kill -INT "$dev"
  wait_for "quorate dev to stop" has_exited "$dev"
  expect "the listening sockets after quorate dev" "" "$(ss --no-header --listening --tcp)"
  echo "ok: quorate dev serves, and stops on SIGINT"
}

# check_tutorial REPOSITORY DIRECTORY: runs the whole tutorial of REPOSITORY with the programs in DIRECTORY.
check_tutorial() {
  # The timeout leaves enough time for an unoptimised simulator.
  QUORATE_CI=1 "$1/ci/docs/examples.py" --timeout 600 --page "$1/docs/getting-started.md" "$2"
}
