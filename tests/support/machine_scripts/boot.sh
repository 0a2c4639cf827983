#!/usr/bin/env bash
# The first process of a machine, in new namespaces: mounts its file systems, and becomes systemd. The kernel's global settings
# are read-only there.
#     boot.sh ROOT DIR NAME     ROOT is from root.sh; DIR keeps the machine's changes
set -euo pipefail
base=$1 dir=$2 name=$3
root=$dir/root
mkdir -p "$root" "$dir"/{upper,work,docker}
mount -t overlay overlay -o "lowerdir=$base,upperdir=$dir/upper,workdir=$dir/work" "$root"
cd "$root"
# Docker's own overlays need an ordinary file system.
mkdir -p var/lib/docker old
mount --bind "$dir/docker" var/lib/docker
echo "$name" >etc/hostname

mount -t proc proc proc
cat proc/sys/kernel/random/uuid >"$dir/boot_id"
mount --bind proc/sys proc/sys
mount --bind proc/sys/net proc/sys/net
mount --bind "$dir/boot_id" proc/sys/kernel/random/boot_id
mount -o remount,bind,ro proc/sys
mount -t sysfs -o ro sysfs sys
grep -q '^[^ ]* /sys/fs/cgroup cgroup2 ' /proc/mounts || mount -t tmpfs -o mode=755 tmpfs sys/fs/cgroup
mapfile -t hierarchies < <(awk '$3 ~ /^cgroup2?$/ && $2 ~ /^\/sys\/fs\/cgroup/ { print $2, $3, $4 }' /proc/mounts)
for hierarchy in "${hierarchies[@]}"; do
    read -r place type options <<<"$hierarchy"
    mkdir -p ".$place"
    mount -t "$type" -o "$options" "$type" ".$place"
done

mount -t tmpfs -o mode=755 tmpfs dev
for device in null zero full random urandom tty; do
    touch "dev/$device"
    mount --bind "/dev/$device" "dev/$device"
done
mkdir dev/pts
mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
ln -s pts/ptmx dev/ptmx

pivot_root . old
umount --lazy /old
exec env -i container=goat-test /lib/systemd/systemd --unit=multi-user.target
