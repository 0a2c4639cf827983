# shellcheck shell=bash
# Functions for the shop in a cluster of `testcluster up --daemons`, whose machines have no link to the outside.
# Source this file after `eval "$(testcluster env)"`. A real cluster needs neither function.

# Gives each worker the image busybox:1, made from the program of Debian's package busybox-static.
load_busybox() (
    set -eo pipefail
    root=$(mktemp -d)
    trap 'rm -rf "$root"' EXIT
    chmod 755 "$root"
    install -D /bin/busybox "$root/bin/busybox"
    /bin/busybox --list | grep -vx busybox | xargs -I {} ln -s busybox "$root/bin/{}"
    for socket in "$(dirname "$GOAT_CREDENTIALS")"/d*/docker.sock; do
        tar -C "$root" -c . | docker -H "unix://$socket" import -c 'ENV PATH=/bin' - busybox:1 >/dev/null
    done
)

# Runs curl in the network of the workers, which are 192.0.2.1, 192.0.2.2 and so on.
visit() {
    nsenter --net="/run/netns/goat-$(echo "$GOAT_ADDR" | cut -d. -f2)-switch" curl -sS --noproxy '*' --max-time 10 "$@"
}
