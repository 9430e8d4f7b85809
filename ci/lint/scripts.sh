#!/usr/bin/env bash
# Lints every script that Git tracks: shell scripts with shellcheck, and Python scripts with ruff and mypy.
# A file counts as a script if its name ends in .sh or .py, or if its #! line names a shell or Python.
# The script installs ruff and mypy under target/. With QUORATE_CI=1, it also installs shellcheck if that is missing.
# To format a Python script, run: target/lint/venv/bin/ruff format --config ci/lint/ruff.toml FILE
set -euo pipefail
cd "$(dirname "$(realpath "$0")")/../.."
. ci/lib/needs.sh

# These scripts are older than this check. Remove a script from the list when you rewrite it, and do not add any.
exempt=(
  ci/deploy/manifests.py
  ci/deploy/monitoring.py
  cli/src/commands/completion/bash.sh
  jepsen/clients/python/smoke.py
)

shell=() python=()
shell_line='^#!.*[/ ](ba|da)?sh( |$)' python_line='^#!.*[/ ]python'
while IFS= read -r -d '' file; do
  if [ ! -f "$file" ] || [ -L "$file" ] || [[ " ${exempt[*]} " == *" $file "* ]]; then continue; fi
  first_line=
  IFS= read -r -n 200 first_line <"$file" || true
  if [[ $file == *.sh || $first_line =~ $shell_line ]]; then
    shell+=("$file")
  elif [[ $file == *.py || $first_line =~ $python_line ]]; then
    python+=("$file")
  fi
done < <(git ls-files -z)
if [ ${#shell[@]} -eq 0 ]; then
  echo "ci/lint/scripts.sh: found no scripts; run it in a Git checkout" >&2
  exit 1
fi

on_missing=1
need shellcheck python-linters

# Run all linters even if one fails, so that a single run shows every finding.
status=0
shellcheck --external-sources "${shell[@]}" || status=1
python -m ruff check --no-cache --config ci/lint/ruff.toml "${python[@]}" || status=1
python -m ruff format --no-cache --config ci/lint/ruff.toml --diff "${python[@]}" || status=1
python -m mypy --strict --scripts-are-modules --cache-dir "$target/lint/mypy" "${python[@]}" || status=1
echo "checked ${#shell[@]} shell scripts and ${#python[@]} Python scripts"
exit "$status"
