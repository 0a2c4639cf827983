#!/usr/bin/env bash
# Creates the root file system of an empty machine from this machine's mirror, once, and prints its path. It has systemd, sshd and
# sudo. The packages that `goatctl machine` installs are only downloaded, since the machines have no route to a mirror.
#     root.sh RELEASE [PACKAGE...]
set -euo pipefail
release=${1:?usage: root.sh RELEASE [PACKAGE...]}
shift
# A change of this script makes a new one.
name=$release$(printf -- '-%s' "$@")-$(sha256sum <"$0" | cut -c 1-8)
root=$(realpath -m "${CARGO_TARGET_DIR:-$(dirname "$0")/../../../target}/machines/$name")
if [ ! -d "$root" ]; then
    # shellcheck disable=SC2016 # apt replaces the variable.
    mirror=$(apt-get indextargets --no-release-info --format '$(REPO_URI)' | grep -v security | sed -n 1p)
    mkdir -p "${root%/*}"
    rm -rf --one-file-system "$root.new"
    # Mounts end with the namespace, also after an interruption.
    # shellcheck disable=SC2016 # The inner shell replaces the variables.
    unshare --mount bash -euc '
        debootstrap --variant=minbase "$1" "$0" "$2"
        cp /etc/resolv.conf /etc/hosts "$0/etc/"
        printf "#!/bin/sh\nexit 101\n" | install /dev/stdin "$0/usr/sbin/policy-rc.d"
        echo force-unsafe-io >"$0/etc/dpkg/dpkg.cfg.d/tests"
        mount -t proc proc "$0/proc"
        export DEBIAN_FRONTEND=noninteractive LC_ALL=C
        chroot "$0" apt-get update
        chroot "$0" apt-get install -y --no-install-recommends systemd systemd-sysv openssh-server sudo iproute2 "${@:3}"
        chroot "$0" apt-get clean
        chroot "$0" apt-get install -y --no-install-recommends --download-only ca-certificates docker.io apparmor nftables conntrack \
            restic "?name(^docker-cli$)"
        rm "$0/usr/sbin/policy-rc.d"
        printf "127.0.0.1 localhost\n" >"$0/etc/hosts"
        echo "nameserver 127.0.0.1" >"$0/etc/resolv.conf"
        echo "Acquire::Retries 0;" >"$0/etc/apt/apt.conf.d/tests"
        : >"$0/etc/machine-id"
    ' "$root.new" "$release" "$mirror" "$@" >"$root.log" 2>&1 || { tail -n 20 "$root.log" >&2 && exit 1; }
    mv "$root.new" "$root"
fi
echo "$root"
