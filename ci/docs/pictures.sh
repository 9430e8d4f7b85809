#!/usr/bin/env bash
# Makes every picture in docs/images from the current programs. Look at the pictures before you commit them.
# Usage: ci/docs/pictures.sh
# It needs Node.js 26 or newer, Chromium, pngquant and the font Inter. With QUORATE_CI=1, it installs Debian's packages.
# It builds the programs unless you name prebuilt ones, as ci/lib/needs.sh describes.
set -euo pipefail
cd "$(dirname "$(realpath "$0")")/../.."
. ci/lib/needs.sh

on_missing=1
need chromium
from_debian pngquant pngquant
from_debian fc-list fontconfig
# Without the font, the browser would silently use another one.
fc-list --quiet Inter || from_debian "the font Inter" fonts-inter
QUORATE_BUILD=${QUORATE_BUILD:-dev} need quorate quoratectl quorate-sim

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# save SCREENSHOT NAME: compresses the screenshot, and saves it as the manual's picture NAME.
save() {
  pngquant --force --strip --nofs --output "docs/images/$2" "$1"
  echo "wrote docs/images/$2"
}

# This is the README's example of a failure. Keep the two commands equal.
status=0
"$SIM_BIN" search --unsafe-no-fsync --members 3 --seeds 20..40 --out "$work/search" || status=$?
if [ "$status" != 1 ] || ! grep -q 'an acknowledged write is missing' "$work/search/summary.md"; then
  echo "the search did not find a lost write (exit code $status): choose other seeds, here and in README.md" >&2
  exit 1
fi
ci/console/run.sh report "$work/search/report.html" "$work/report.png"
save "$work/report.png" lost-write.png

ci/console/run.sh screenshots "$work"
save "$work/playground-light.png" console.png
