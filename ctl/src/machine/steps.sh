#!/bin/sh
# The steps that `goatctl machine` runs on a machine, as root. Each one can be interrupted and repeated. Secrets and files come on
# standard input.
#     steps.sh STEP [ARGUMENT...]
set -eu
export LC_ALL=C PATH="/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:$PATH"
umask 022
cd /
bin=/usr/local/bin
data=/var/lib/goat

digest() { [ ! -e "$1" ] || sha256sum <"$1" | cut -d ' ' -f 1; }
property() { systemctl show --value --property "$2" "$1" 2>/dev/null || true; }
of_node() { sed -n "s/.*\"$1\":\"\([^\"]*\)\".*/\1/p" "$data/worker/node.json" 2>/dev/null || true; }

# Prints KEY=VALUE, and changes nothing.
facts() { # [ADDRESS OF A MANAGER]
    echo "time=$(date +%s)"
    echo "host=$(uname -n)"
    echo "architecture=$(uname -m)"
    echo "addresses=$(hostname -I 2>/dev/null || true)"
    # A documentation address selects the default route. No packet is sent.
    echo "source=$(ip -4 route get "${1:-192.0.2.1}" 2>/dev/null | sed -n 's/.* src \([0-9.]*\).*/\1/p')"
    [ ! -d /run/systemd/system ] || echo systemd=yes
    echo "missing=$(for program in dockerd nft conntrack ip restic; do command -v $program >/dev/null || printf '%s ' $program; done)"
    [ ! -e $data/manager/identity.pem ] || echo manager=yes
    [ ! -e $data/manager/client.pem ] || echo first=yes
    [ ! -e $data/worker/identity.pem ] || echo worker=yes
    [ ! -e $data/worker/place.json ] || echo accepted=yes
    echo "node=$(of_node node_id)"
    echo "cluster=$(of_node cluster_id)"
    for program in goat-manager goat-worker; do
        echo "installed $program=$(digest $bin/$program)"
        echo "running $program=$(digest "/proc/$(property $program MainPID)/exe")"
    done
}

# Prints the places that a firewall blocks. A refused connection has arrived.
blocked() { # ADDRESS:PORT...
    for place; do
        # shellcheck disable=SC2016 # bash replaces the variables.
        (answer=$(timeout 3 bash -c ': <"/dev/tcp/$0/$1"' "${place%:*}" "${place##*:}" 2>&1) ||
            case "$answer" in *refused*) ;; *) echo "blocked=$place" ;; esac) &
    done
    wait
}

install_packages() { # PROGRAM...
    if command -v apt-get >/dev/null; then
        export DEBIAN_FRONTEND=noninteractive
        dpkg --configure -a
        apt-get update -q
        packages=$(printf '%s\n' "$@" | sed 's/^dockerd$/docker.io/; s/^nft$/nftables/; s/^ip$/iproute2/')
        # Debian 13 has the client in a package of its own, and docker.io only recommends AppArmor's parser, without which
        # no container starts.
        case "$packages" in *docker.io*) packages="$packages apparmor $(apt-cache --names-only search '^docker-cli$' | cut -d ' ' -f 1)" ;; esac
        # shellcheck disable=SC2086 # A list of names.
        apt-get -o DPkg::Lock::Timeout=300 install -y -q --no-install-recommends ca-certificates $packages
    elif command -v dnf >/dev/null; then
        # shellcheck disable=SC2046 # A list of names.
        dnf install -y $(printf '%s\n' "$@" | sed 's/^dockerd$/moby-engine/; s/^nft$/nftables/; s/^ip$/iproute/; s/^conntrack$/&-tools/')
    else
        echo "neither apt-get nor dnf is here; install $* yourself" >&2
        exit 1
    fi
}

# Replaces a program, if the new one is complete and runs here.
install_program() { # NAME DIGEST
    mkdir -p $bin
    trap 'rm -f "$new"' EXIT
    new=$bin/$1.new
    cat >"$new"
    [ "$(digest "$new")" = "$2" ] || { echo "the copy of $1 is incomplete" >&2 && exit 1; }
    chmod 755 "$new"
    "$new" --version || { echo "$1 does not run here; use the programs of a release for $(uname -m)" >&2 && exit 1; }
    sync "$new"
    mv "$new" "$bin/$1"
}

install_file() { # PATH
    mkdir -p "${1%/*}"
    cat >"$1.new"
    sync "$1.new"
    mv "$1.new" "$1"
}

# Adds the keys that a config file lacks.
configure() { # FILE KEY=TEXT...
    file=/etc/goat/$1
    shift
    mkdir -p /etc/goat
    touch "$file"
    for setting; do
        # sed ends an unfinished last line.
        grep -q "^ *${setting%%=*} *=" "$file" || { sed -i -e "\$a\\" "$file" && echo "${setting%%=*} = \"${setting#*=}\"" >>"$file"; }
    done
}

check() { # ADDRESS
    [ "$(property docker LoadState)" != loaded ] || systemctl enable --quiet --now docker
    if [ -e /etc/goat/worker.toml ]; then set -- --config /etc/goat/worker.toml --address "$1"; else set -- --address "$1"; fi
    $bin/goat-worker check --name machine --data-dir $data/worker "$@" 2>&1
}

prepare_manager() {
    getent passwd goat >/dev/null || useradd --system --user-group --home-dir $data --shell /usr/sbin/nologin goat
    install -d -m 755 $data
    install -d -m 700 -o goat -g goat $data/manager
    configure manager.toml data_dir=$data/manager listen=0.0.0.0:7700 backup_dir=$data/backups
}

# Prints the first user's credentials.
init_manager() { # NAME ADDRESS
    prepare_manager
    [ -e $data/manager/identity.pem ] ||
        runuser -u goat -- $bin/goat-manager init --data-dir $data/manager --name "$1" --advertise "$2:7700" >&2
    cat $data/manager/client.pem
}

# The directory gets its name when it is complete.
join_manager() { # NAME ADDRESS MANAGER...
    name=$1 address=$2
    shift 2
    prepare_manager
    [ -z "$(ls -A $data/manager)" ] || { echo "$data/manager is not empty; move it away" >&2 && exit 1; }
    rm -rf $data/joining
    install -d -m 700 -o goat -g goat $data/joining
    runuser -u goat -- $bin/goat-manager join --token-file - --data-dir $data/joining --name "$name" --advertise "$address:7700" "$@"
    mv -T $data/joining $data/manager
    sync $data
}

join_worker() { # NAME ADDRESS MANAGER...
    configure worker.toml data_dir=$data/worker "name=$1" "address=$2"
    shift 2
    install -d -m 755 $data
    install -d -m 700 $data/worker
    [ -e $data/worker/identity.pem ] || $bin/goat-worker join --token-file - --data-dir $data/worker "$@"
}

# `systemctl reload` needs a newer systemd than that of Debian 12.
reload_logind() {
    [ "$(property systemd-logind ActiveState)" != active ] || systemctl kill --signal HUP systemd-logind
}

# Starts or restarts a service, and waits until a worker has found the leader.
run_service() { # start|restart UNIT SECONDS
    systemctl daemon-reload
    [ "$2" != goat-worker ] || reload_logind
    deadline=$(($(date +%s) + $3))
    systemctl enable --quiet "$2"
    if timeout "$3" systemctl "$1" "$2"; then
        while [ "$(date +%s)" -lt $deadline ]; do
            case "$2 $(property "$2" StatusText)" in goat-manager* | *"session with"*) return ;; esac
            sleep 0.1
        done
    fi
    { echo "$2 is not healthy:" && journalctl --quiet --no-pager --output cat --lines 8 --unit "$2"; } >&2
    exit 1
}

uninstall() {
    # A removed agent ends by itself, after it has removed its containers and networks.
    deadline=$(($(date +%s) + 60))
    while systemctl --quiet is-active goat-worker && [ "$(date +%s)" -lt $deadline ]; do sleep 0.2; done
    for unit in goat-worker goat-manager; do
        [ "$(property $unit LoadState)" != loaded ] || systemctl disable --quiet --now $unit
        rm -f /etc/systemd/system/$unit.service $bin/$unit
    done
    node=$(of_node node_id)
    [ -z "$node" ] || rm -rf "/dev/shm/goat-$node"
    rm -f /etc/goat/manager.toml /etc/goat/worker.toml /etc/systemd/network/10-goat.network /etc/NetworkManager/conf.d/10-goat.conf
    rm -f /etc/systemd/logind.conf.d/10-goat.conf
    reload_logind
    # The worker's directory comes last, since it shows to which cluster the machine belongs.
    rm -rf $data/joining $data/manager $data/worker
    systemctl daemon-reload
}

# A step of an interrupted goatctl may still run.
case "$1" in facts | blocked) ;; *) exec 9>/run/goat-machine.lock && flock 9 ;; esac
"$@"
