#!/usr/bin/env bash
# Builds a release: an archive, a Debian package and an RPM package, each with static programs, the systemd unit, the
# manual, man pages and shell completions. docs/install.md describes their contents.
#   node/deploy/release.sh [DIRECTORY]  writes the files and SHA256SUMS (default: target/release-archives), and prints
#                                       the path of the archive
#   QUORATE_PROGRAMS:  a directory with quorate, quoratectl and quorate-sim to use (default: they are built)
#   QUORATE_PROFILE:   a profile from ci/deploy/train.sh, which makes the server faster
#   QUORATE_PACKAGES:  the packages to build, for example "deb rpm" (default: each package whose tool is installed)
#   QUORATE_GZIP:      the level of compression, from 1 (fastest) to 9 (the default)
#   SOURCE_DATE_EPOCH: the time of the release, in seconds since 1970 (default: the time of the commit)
#   QUORATE_ARCH, QUORATE_COMMIT: see build-settings.sh
# The script needs Python 3. The Debian package needs dpkg-deb, and the RPM package needs rpmbuild.
# The files are reproducible: the same commit, profile, tools and source path produce the same bytes.
set -euo pipefail
programs=${QUORATE_PROGRAMS:+$(realpath "$QUORATE_PROGRAMS")}
export QUORATE_PROFILE=${QUORATE_PROFILE:+$(realpath --canonicalize-missing "$QUORATE_PROFILE")}
cd "$(dirname "$0")/../.."
umask 022
. node/deploy/build-settings.sh

level=${QUORATE_GZIP:-9}
[[ $level == [1-9] ]] || fail "QUORATE_GZIP must be a level from 1 to 9, but it is '$level'"

# Check the tools now, because the build takes minutes.
command -v python3 >/dev/null || fail "python3 is not installed, and the man pages need it"
emulator=()
if is_cross_build; then
  emulator=("$(command -v "qemu-$cpu")") || fail "qemu-$cpu is not installed, and the man pages need it: install qemu-user"
fi
declare -A tools=([deb]=dpkg-deb [rpm]=rpmbuild)
packages=()
for package in ${QUORATE_PACKAGES-deb rpm}; do
  tool=${tools[$package]:-}
  [ -n "$tool" ] || fail "QUORATE_PACKAGES contains '$package', but the formats are deb and rpm"
  if command -v "$tool" >/dev/null; then
    packages+=("$package")
  elif [ -n "${QUORATE_PACKAGES:-}" ]; then
    fail "$tool is not installed, and the .$package package needs it"
  else
    echo "skipping the .$package package, because $tool is not installed" >&2
  fi
done

out=${1:-${CARGO_TARGET_DIR:-target}/release-archives}
mkdir -p "$out"
out=$(cd "$out" && pwd)
tmp=$(mktemp -d)
trap 'rm -rf "$tmp"' EXIT

version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml | head -n 1)
export SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(own_git log -1 --format=%ct || echo 0)}
# Releases can have the same version, so the package's revision orders them by time and names the commit.
revision=$(date --utc --date "@$SOURCE_DATE_EPOCH" +%Y%m%d%H%M%S)${QUORATE_COMMIT:+.g${QUORATE_COMMIT:0:7}}
# dpkg and rpm sort 1.0.0~rc.1 before 1.0.0, as Cargo sorts 1.0.0-rc.1.
package_version=${version//-/\~}
name=quorate-$version-linux-$arch
names=(quorate quoratectl quorate-sim)
manual=(docs README.md ARCHITECTURE.md CHANGELOG.md SECURITY.md)
# The contents of the archive, and the files that the packages install.
archive=$tmp/$name root=$tmp/root
sources=$PWD/node/deploy/package

# Keeps this machine's timestamps out of the release.
reset_times() {
  find "$1" -exec touch --date "@$SOURCE_DATE_EPOCH" {} +
}

# Fails if the ELF header of a prebuilt program names the other architecture.
check_architecture() {
  local program found
  for program in "${names[@]}"; do
    case $(od --address-radix=n --format=x1 --skip-bytes=18 --read-bytes=2 "$programs/$program") in
      ' 3e 00') found=amd64 ;;
      ' b7 00') found=arm64 ;;
      *) continue ;;
    esac
    [ $found = "$arch" ] || fail "$programs/$program is built for $found, but the release is for $arch: check QUORATE_ARCH"
  done
}

fill_archive() {
  mkdir "$archive"
  if [ -n "$programs" ]; then
    install -m 755 "${names[@]/#/$programs/}" "$archive/"
    check_architecture
  else
    [ -n "$QUORATE_PROFILE" ] || echo "QUORATE_PROFILE is not set, so the server will be slower; see docs/install.md" >&2
    node/deploy/build-static.sh "$archive" "${names[@]}"
  fi
  cp --recursive --no-preserve=mode "${manual[@]}" "$archive/"
  install -m 644 LICENSE node/deploy/quorate.service node/deploy/quorate.conf "$archive/"
  python3 "$sources/manuals.py" "$archive" "$version" "${emulator[@]}"
}

fill_root() {
  local program share=$root/usr/share unit=$root/usr/lib/systemd/system/quorate.service
  for program in "${names[@]}"; do
    install -D -m 755 "$archive/$program" "$root/usr/bin/$program"
    install -D -m 644 "$archive/man/$program.1" "$share/man/man1/$program.1"
    install -D -m 644 "$archive/completions/$program.bash" "$share/bash-completion/completions/$program"
    install -D -m 644 "$archive/completions/$program.fish" "$share/fish/vendor_completions.d/$program.fish"
    install -D -m 644 "$archive/completions/$program.zsh" "$share/zsh/site-functions/_$program"
  done
  gzip --no-name --best "$share"/man/man1/*
  install -D -m 640 "$sources/default.conf" "$root/etc/quorate/quorate.conf"
  install -D -m 644 node/deploy/quorate.conf "$share/quorate/cluster.conf"
  install -m 644 node/deploy/monitoring/{alerts.yml,dashboard.json} "$share/quorate/"
  install -D -m 644 LICENSE "$share/doc/quorate/copyright"
  cp --recursive "${manual[@]/#/$archive/}" "$share/doc/quorate/"
  # Keep the first line of the unit's header. The other lines explain how to install the unit by hand.
  mkdir -p "$(dirname "$unit")"
  sed -e '2,/^\[Unit\]/{/^#/d}' -e 's|^ExecStart=/usr/local/bin/|ExecStart=/usr/bin/|' \
    -e 's|^Documentation=.*|Documentation=man:quorate(1) file:/usr/share/doc/quorate/docs/README.md|' \
    node/deploy/quorate.service >"$unit"
}

build_archive() {
  tar --create --directory "$tmp" --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$SOURCE_DATE_EPOCH" "$name" |
    gzip --no-name "-$level" >"$out/$name.tar.gz"
  files+=("$name.tar.gz")
}

build_deb() {
  local tree=$tmp/deb file=quorate_$package_version-${revision}_$arch.deb script size
  cp --archive --link "$root" "$tree"
  # Debian's zsh searches a different directory.
  mv "$tree/usr/share/zsh/site-functions" "$tree/usr/share/zsh/vendor-completions"
  size=$(find "$tree" -type f -printf '%s\n' | awk '{ kib += int(($1 + 1023) / 1024) } END { print kib }')
  mkdir "$tree/DEBIAN"
  sed -e "s/@VERSION@/$package_version-$revision/" -e "s/@ARCH@/$arch/" -e "s/@SIZE@/$size/" \
    "$sources/control" >"$tree/DEBIAN/control"
  echo /etc/quorate/quorate.conf >"$tree/DEBIAN/conffiles"
  (cd "$tree" && find usr -type f | LC_ALL=C sort | xargs md5sum >DEBIAN/md5sums)
  for script in postinst prerm postrm; do install -m 755 "$sources/$script" "$tree/DEBIAN/"; done
  reset_times "$tree"
  dpkg-deb --root-owner-group -Zgzip "-z$level" --build "$tree" "$out/$file" >/dev/null
  files+=("$file")
}

build_rpm() {
  local file=quorate-$package_version-$revision.$cpu.rpm
  reset_times "$root"
  rpmbuild -bb --quiet --define "_topdir $tmp/rpm" --define "_rpmdir $out" --define "_rpmfilename $file" \
    --define "quorate_version $package_version" --define "quorate_revision $revision" \
    --define "_binary_payload w$level.gzdio" --target "$cpu-linux" \
    --define "quorate_root $root" --define "quorate_scripts $sources" "$sources/quorate.spec" >&2
  files+=("$file")
}

files=()
fill_archive
fill_root
build_archive
for package in "${packages[@]}"; do "build_$package"; done
(cd "$out" && sha256sum -- "${files[@]}" >SHA256SUMS)
echo "$out/$name.tar.gz"
