#!/usr/bin/env bash
# Takes one package, `deb` or `rpm`, from installation to removal. ci/deploy/packages.sh runs this script on a new
# machine, with the release in /run/test/old and a later release in /run/test/new.
set -euo pipefail
if [ ! -d /run/test/new ]; then
  echo "this script changes the system, so run it only through ci/deploy/packages.sh" >&2
  exit 2
fi
format=$1
cd /tmp
# shellcheck source=ci/deploy/installed.sh
. /run/test/ci/deploy/installed.sh

programs=(quorate quoratectl quorate-sim)
config=/etc/quorate/quorate.conf
enabled=/etc/systemd/system/multi-user.target.wants/quorate.service
case $format in
  deb)
    install_release() { apt-get install --yes -qq -o Dpkg::Use-Pty=0 "/run/test/$1"/*.deb; }
    installed_version() { dpkg-query --show --showformat '${Version}' quorate; }
    verify() { dpkg --verify quorate; }
    remove() { dpkg --remove quorate; }
    ;;
  rpm)
    # On Debian, rpm's database is empty, so rpm cannot check the dependencies.
    install_release() { rpm --upgrade --nodeps "/run/test/$1"/*.rpm; }
    installed_version() { rpm --query quorate; }
    verify() { rpm --verify --nodeps quorate; }
    remove() { rpm --erase quorate; }
    ;;
esac

# run COMMAND...: runs a step of the package manager, with its output in package.log.
run() {
  "$@" >package.log 2>&1 || fail "$*"
  ! grep -i 'scriptlet failed' package.log || fail "$*"
}

is_running() {
  systemctl is-active --quiet quorate.service
}

property() {
  systemctl show --value --property "$1" quorate.service
}

start() {
  timeout 120 systemctl start quorate.service
  wait_for "the service" quoratectl endpoint health
}

# complete_in SHELL LINE: prints the completions of LINE.
complete_in() {
  case $1 in
    bash)
      # shellcheck disable=SC2016 # The inner shell expands these variables.
      COMP_LINE=$2 bash -c 'read -ra COMP_WORDS <<<"$0"; COMP_CWORD=$((${#COMP_WORDS[@]} - 1)) COMP_LINE=$0
        . "/usr/share/bash-completion/completions/$COMP_WORDS"; "_${COMP_WORDS//-/_}"; echo "${COMPREPLY[@]}"' "$2"
      ;;
    fish) fish --command "complete --do-complete '$2'" | cut -f 1 ;;
  esac
}

check_files() {
  expect "the modified files" "" "$(verify)"
  systemd-analyze verify quorate.service || fail "systemd rejects the unit"
  local program shell pages page
  for program in "${programs[@]}"; do
    MANWIDTH=200 man --warnings "$program" >"$program.txt" 2>man.log
    expect "the warnings of man $program" "" "$(cat man.log)"
    zsh -n /usr/share/zsh/*/"_$program"
  done
  # The pages must contain the flags of the programs, and those of their subcommands.
  for entry in quorate:--listen-client-urls quorate:--retry-delay quorate:--members quoratectl:--cacert \
    quoratectl:--peer-urls quorate-sim:--seeds quorate-sim:--ledger; do
    grep -qE -- "^ +${entry#*:} " "${entry%:*}.txt" || fail "man ${entry%:*} does not describe ${entry#*:}"
  done
  pages=$(grep -ohE 'docs/[a-z0-9/-]+\.md' "${programs[@]/%/.txt}") || fail "the help does not refer to the manual"
  for page in $pages; do [ -s "/usr/share/doc/quorate/$page" ] || fail "the package lacks $page"; done
  for shell in bash fish; do
    expect "$shell's completion" gateway "$(complete_in $shell 'quorate gat')"
    expect "$shell's completion" --data-dir "$(complete_in $shell 'quorate --name a --data-d')"
    expect "$shell's completion" --retry-delay "$(complete_in $shell 'quorate gateway start --retry')"
    expect "$shell's completion" promote "$(complete_in $shell 'quoratectl member prom')"
    expect "$shell's completion" --ledger "$(complete_in $shell 'quorate-sim mutants --ledg')"
  done
  echo "ok: $format: the unit, the manual, the man pages and the completions are valid"
}

run install_release old
if is_running || [ -L $enabled ]; then fail "the installation started or enabled the service"; fi
expect "the data directory" "quorate quorate 700" "$(stat --format '%U %G %a' /var/lib/quorate)"
check_files
check_dev setpriv --reuid nobody --regid nogroup --clear-groups quorate
check_tutorial /run/test /usr/bin

systemctl --quiet enable quorate.service
start
pid=$(property MainPID)
expect "the service's program" /usr/bin/quorate "$(readlink "/proc/$pid/exe")"
expect "the owner of the data" quorate "$(stat --format %U /var/lib/quorate/member)"
expect "the listening addresses" "127.0.0.1:2379 127.0.0.1:2380" \
  "$(ss --no-header --listening --tcp --numeric | awk '{ print $4 }' | sort | xargs)"
quoratectl put kept yes >/dev/null
echo "ok: $format: the service runs as its user, and stores a key"

echo ETCD_QUOTA_BACKEND_BYTES=123456789 >>$config
old=$(installed_version)
run install_release new
[ "$(installed_version)" != "$old" ] || fail "the upgrade left version $old installed"
if ! is_running || [ "$(property MainPID)" != "$pid" ]; then fail "the upgrade stopped or restarted the service"; fi
expect "whether systemd has an outdated unit" no "$(property NeedDaemonReload)"
grep -q 'systemctl restart quorate' package.log || fail "the upgrade did not ask for a restart"
[ -L $enabled ] || fail "the upgrade disabled the service"
systemctl stop quorate.service
start
expect "the value after the upgrade" yes "$(quoratectl get kept --print-value-only)"
[[ $(quoratectl endpoint status -w json) == *123456789* ]] || fail "the upgrade lost the edited configuration"
echo "ok: $format: an upgrade keeps the service, its configuration and its data"

archive=$(sed -n 's|^#ETCD_ARCHIVE=/|/|p' $config)
install -d -m 700 -o quorate "$archive"
sed -i 's|^#ETCD_ARCHIVE=/|ETCD_ARCHIVE=/|' $config
systemctl stop quorate.service
start
wait_for "the archive" quoratectl archive export "$archive" archived.db
echo "ok: $format: the service writes an archive"

run remove
if is_running || [ -L $enabled ]; then fail "the removal left the service running or enabled"; fi
expect "the files after the removal" "" "$(find /usr/bin /usr/lib/systemd /usr/share -maxdepth 3 -name '*quorate*')"
grep -q 123456789 $config* || fail "the removal deleted the edited configuration"
if [ "$format" = deb ]; then
  run dpkg --purge quorate
  [ ! -e /etc/quorate ] || fail "the purge left the configuration"
fi

# Reinstall as in a container, where systemd does not run.
mv /run/systemd/system{,.hidden}
run install_release new
mv /run/systemd/system{.hidden,}
systemctl daemon-reload
start
expect "the value after a reinstallation" yes "$(quoratectl get kept --print-value-only)"
systemctl stop quorate.service
echo "ok: $format: a removal stops the service, and keeps its data"
