#!/usr/bin/env bash
# Checks the web console, whose source is in node/server/src/console/page, and the simulator's report.
# Usage: ci/console/run.sh                  run lint, then test
#        ci/console/run.sh lint             check the format, run ESLint, check the types, and run the unit tests
#        ci/console/run.sh format           format the page and its tests
#        ci/console/run.sh test [PATTERN]   run the tests in headless Chromium, or those whose name matches PATTERN
#        ci/console/run.sh test-report [PATTERN]  run only the tests of the report, which need no server
#        ci/console/run.sh screenshots DIR  save each page in light mode, in dark mode and at phone width
#        ci/console/run.sh report HTML PNG  save the timeline and the members of a simulator's report
# Variables: QUORATE           the server to test (default: build target/debug/quorate)
#            QUORATECTL        the client whose findings the page must show (default: build target/debug/quoratectl)
#            SIM_BIN           the simulator whose report to test (default: build it)
#            CONSOLE_KEYS      the number of keys for the paging test (default: 5000)
#            CONSOLE_SCREENSHOTS  a directory in which some tests save screenshots
#            CONSOLE_SOURCE=1  load the page from the source directory, so that a change needs no new build
# The script installs its npm packages under target/. It also installs Node.js 26 there, if yours is older or missing.
# The browser tests need Chromium.
# If Chromium is missing, the script is skipped. With QUORATE_CI=1, it installs Debian's package instead.
set -euo pipefail
cd "$(dirname "$(realpath "$0")")/../.."
. ci/lib/needs.sh

page=node/server/src/console/page
report=sim/src/explain/page
tools=$target/console

need console-tools
export CONSOLE_PAGE=$PWD/$page CONSOLE_SAMPLES=$PWD/node/values/tests/samples

pretty() {
  prettier --print-width 120 --single-quote --log-level warn "$@" \
    "$page"/*.{js,css,html} "$report"/{*.js,report.css} ci/console/*.js
}

lint() {
  # Run all checks even if one fails, so that a single run shows every finding.
  local status=0
  pretty --check || status=1
  eslint --config "$tools/eslint.config.js" --max-warnings 0 "$page" "$report" ci/console || status=1
  tsc --project ci/console || status=1
  tsc --project ci/console/tsconfig.report.json || status=1
  # The copy is below a package.json that makes Node.js treat its files as modules.
  rm -rf "$tools/page"
  cp -r "$page" "$tools/page"
  node "$tools/unit.test.js" >"$tools/unit.log" || { cat "$tools/unit.log" && status=1; }
  return "$status"
}

# Usage: in_browser ARGUMENT...    Runs Node.js with the browser available.
in_browser() {
  need chromium
  CHROMIUM=$(command -v chromium) node "$@"
}

# Usage: with_server ARGUMENT...    Runs Node.js with the server, the client and the browser available.
with_server() {
  need chromium
  [ -n "${QUORATE:-}" ] || QUORATE_BUILD=dev need quorate
  [ -n "${QUORATECTL:-}" ] || QUORATE_BUILD=dev need quoratectl
  QUORATE=${QUORATE:-$QUORATE_BIN} QUORATECTL=${QUORATECTL:-$QUORATECTL_BIN} in_browser "$@"
}

report_tests() {
  need quorate-sim
  in_browser --test-reporter=spec --test-name-pattern="${1:-.}" "$tools/report.test.js"
}

browser_tests() {
  local file status=0
  for file in keys values editing refresh following partition cluster findings leases playground; do
    with_server --test-reporter=spec --test-name-pattern="${1:-.}" "$tools/$file.test.js" || status=1
  done
  report_tests "${1:-}" || status=1
  return "$status"
}

case ${1:-all} in
  all)
    lint
    browser_tests
    ;;
  lint) lint ;;
  format) pretty --write ;;
  test) browser_tests "${2:-}" ;;
  test-report) report_tests "${2:-}" ;;
  screenshots) with_server "$tools/screenshots.js" "${2:?name a directory for the screenshots}" ;;
  report) in_browser "$tools/report.js" "${2:?name a report}" "${3:?name a file for the screenshot}" ;;
  *)
    echo "usage: ci/console/run.sh [lint | format | test [PATTERN] | test-report [PATTERN] | screenshots DIR | report HTML PNG]" >&2
    exit 2
    ;;
esac
