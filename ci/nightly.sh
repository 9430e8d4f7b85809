#!/bin/sh
# Runs the nightly tier of ci/jobs.toml. The arguments are those of ci/run.
exec "$(dirname "$0")/run" nightly "$@"
