#!/usr/bin/env bash
# Mounts a machine's file systems, and replaces itself with systemd.
#   boot.sh NAME DISK SHARED   DISK keeps the machine's changes to the image, and SHARED appears at the same path
set -euo pipefail
[ $$ = 1 ] || { echo "this script replaces the root directory, so run it only through ci/lib/machines.py" >&2; exit 2; }
name=$1 disk=$2 shared=$3
umask 022

mkdir -p "$disk"/{changes,work,root}
mount -t overlay overlay -o "lowerdir=$QUORATE_MACHINE_IMAGE,upperdir=$disk/changes,workdir=$disk/work" "$disk/root"
cd "$disk/root"

if [ ! -e "$disk/changes/etc/hostname" ]; then
  rm -f etc/{hostname,hosts,machine-id,resolv.conf}
  echo "$name" >etc/hostname
  echo "127.0.0.1 localhost $name" >etc/hosts
  tr -d - </proc/sys/kernel/random/uuid >etc/machine-id
  touch etc/resolv.conf
  # These units would configure the host's kernel, need a console, or run maintenance during a test.
  for unit in {systemd-{sysctl,binfmt,modules-load,pstore},console-getty,getty@}.service timers.target \
    {sys-kernel-{debug,tracing,config},sys-fs-fuse-connections,dev-hugepages}.mount proc-sys-fs-binfmt_misc.{auto,}mount; do
    ln -sf /dev/null "etc/systemd/system/$unit"
  done
  # A test that needs one of these services enables it.
  rm -f etc/systemd/system/*.wants/{docker,containerd,prometheus,ssh}.*
fi

# Images are too large to keep in memory, and a container's overlay cannot write to another overlay.
for directory in docker containerd kubelet; do
  mkdir -p "$QUORATE_SITE/$name/$directory" var/lib/$directory
  mount --bind "$QUORATE_SITE/$name/$directory" var/lib/$directory
done

# The settings under /proc/sys/net belong to the machine's network. The others are the host's, so they are read-only.
mount -t proc proc proc
mount --bind proc/sys proc/sys
mount --bind proc/sys/net proc/sys/net
mount -o remount,bind,ro proc/sys
mount -t sysfs -o ro sysfs sys
mount -t cgroup2 cgroup2 sys/fs/cgroup
for directory in run dev; do mount -t tmpfs -o mode=755 tmpfs $directory; done
cp --archive /dev/{null,zero,full,random,urandom,tty} dev
[ ! -c /dev/fuse ] || cp --archive /dev/fuse dev
mkdir -p dev/{pts,shm} run/old-root ".$shared"
mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
ln -s pts/ptmx dev/ptmx
mount --bind "$shared" ".$shared"

pivot_root . run/old-root
export PATH=/usr/sbin:/usr/bin
umount --lazy /run/old-root
mount --make-rshared /
exec env -i container=other setpriv \
  --bounding-set -sys_boot,-sys_module,-sys_time,-sys_rawio,-syslog,-audit_control,-mac_admin /usr/lib/systemd/systemd
