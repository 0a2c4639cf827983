#!/usr/bin/env bash
# The checks of tests/tools/machine. They run as root in its emulated machine, next to the packages in /mnt, and change that machine.
set -euo pipefail
[ -e /etc/systemd/system/checks.service ] || { echo "this script runs only in the machine of tests/tools/machine" >&2 && exit 2; }
exec 2>&1

# The machine and its neighbour, a network namespace with a DNS server and the clients of ingress ports.
readonly ADDRESS=192.0.2.1 NEIGHBOUR=192.0.2.2
readonly OUTSIDE_NAME=outside.example.org OUTSIDE_ADDRESS=198.51.100.7
readonly SERVER='echo hello >/index.html && exec httpd -f -p 8080 -h /'
readonly PATIENCE_S=60
export GOAT_ADDR=$ADDRESS GOAT_CREDENTIALS=/var/lib/goat/manager/client.pem DEBIAN_FRONTEND=noninteractive HOME=/root
export SYSTEMD_PAGER=cat NO_COLOR=1

describe_failure() {
    [ $? -ne 0 ] || return 0
    set +e
    echo "--- tasks, containers, interfaces, and the journal"
    goatctl task ls -a
    timeout 60 docker ps -a
    ip -brief address
    journalctl --no-pager -n 60 -u 'goat-*' -u docker
}
trap describe_failure EXIT
trap 'echo "FAILED: line $LINENO: $BASH_COMMAND"' ERR

step() { printf '+%4d s  %s\n' $SECONDS "$*"; }
fail() { echo "FAILED: $*" >&2 && exit 1; }
expect() { [ "$2" = "$3" ] || fail "$1: \"$3\" instead of \"$2\""; } # SUBJECT EXPECTED ACTUAL
quietly() { "$@" >/tmp/log 2>&1 || fail "$*: $(cat /tmp/log)"; }
wait_until() { # CONDITION COMMAND...
    local deadline=$((SECONDS + PATIENCE_S))
    until "${@:2}" >/tmp/log 2>&1; do
        [ $SECONDS -lt $deadline ] || fail "not within $PATIENCE_S s: $1: $(cat /tmp/log)"
        sleep 1
    done
}
prints() { [[ $("${@:2}") == *"$1"* ]]; } # TEXT COMMAND...
property() { systemctl show --value -p "$2" "$1"; }
ask() { goatctl --timeout "${PATIENCE_S}s" "$@"; }
create_service() { quietly ask service create --wait-timeout "${PATIENCE_S}s" --pull never --no-resolve-image --stop-grace 1s --name "$@"; }
container_of() { docker ps -q --no-trunc --filter "label=com.docker.swarm.service.name=$1" | grep .; } # SERVICE
has_ended() { prints exited docker inspect -f '{{.State.Status}}' "$1"; }                              # CONTAINER
start_agent() {
    systemctl start goat-worker
    wait_until "the worker has a session" prints 'session with' property goat-worker StatusText
}

prepare_machine() {
    ip netns add neighbour
    ip link add lan type veth peer name lan netns neighbour
    ip -n neighbour address add "$NEIGHBOUR/24" dev lan
    ip -n neighbour link set lan up
    ip netns exec neighbour dnsmasq --no-resolv --no-hosts --local=/example.org/ "--host-record=$OUTSIDE_NAME,$OUTSIDE_ADDRESS"
    printf '%s\n' '[Match]' Name=lan '[Network]' "Address=$ADDRESS/24" "DNS=$NEIGHBOUR" LinkLocalAddressing=no IPv6AcceptRA=no \
        >/etc/systemd/network/20-lan.network
    # Matches all interfaces, except those that Docker needs to be left alone.
    printf '%s\n' '[Match]' 'Name=!lo docker0 veth*' '[Network]' DHCP=yes >/etc/systemd/network/90-all.network
    printf '%s\n' '[keyfile]' unmanaged-devices=interface-name:lan >/etc/NetworkManager/conf.d/lan.conf
    systemctl restart systemd-networkd NetworkManager
    wait_until "the machine resolves $OUTSIDE_NAME" prints "$OUTSIDE_ADDRESS" getent ahostsv4 "$OUTSIDE_NAME"
    systemctl start docker
    mkdir -p /tmp/image/bin
    cp /usr/bin/busybox /tmp/image/bin
    chroot /tmp/image /bin/busybox --install -s /bin
    tar -C /tmp/image -c . | quietly docker import - busybox
}

check_machine() {
    local runc
    dpkg-query -W -f '         ${Package} ${Version}\n' systemd docker.io containerd runc nftables apparmor network-manager
    echo "         Linux $(uname -r)"
    expect "Docker's cgroups" "systemd 2" "$(docker info -f '{{.CgroupDriver}} {{.CgroupVersion}}')"
    expect "the machine's DNS server" "nameserver 127.0.0.53" "$(grep ^nameserver /etc/resolv.conf)"
    runc=$(dpkg-query -W -f '${Version}' runc)
    dpkg --compare-versions "$runc" ge 1.3.2 || fail "runc $runc does not round CPU quotas, so the seal would hold without a permit"
}

start_cluster() {
    quietly dpkg -i /mnt/*.deb
    # A long lease, because all programs share one slow CPU.
    printf '%s\n' "listen = \"$ADDRESS:7700\"" 'worker_heartbeat_ms = 1000' 'lease_ttl_ms = 10000' >>/etc/goat/manager.toml
    quietly runuser -u goat -- goat-manager init --data-dir /var/lib/goat/manager --name a --advertise "$ADDRESS:7700"
    systemctl enable --quiet --now goat-manager
    echo "address = \"$ADDRESS\"" >>/etc/goat/worker.toml
    ask cluster join-token worker -q | quietly goat-worker join --token-file - --data-dir /var/lib/goat/worker "$ADDRESS:7700"
    systemctl enable --quiet goat-worker
    start_agent
    wait_until "the node is ready" prints ready ask node ls
}

check_worker_check() {
    local findings subject
    findings=$(goat-worker check --config /etc/goat/worker.toml) || fail "goat-worker check: $findings"
    for subject in docker 'cgroups +version 2, driver systemd' secrets disk firewall forwarding interface ports; do
        grep -Eq "^ok +$subject" <<<"$findings" || fail "no line \"ok $subject\" in: $findings"
    done
    # This machine has no time server.
    grep -Eq '^warning +clock' <<<"$findings" || fail "no warning about the clock in: $findings"
}

check_secret_is_read() { # OCCASION
    expect "the container of the task $1" "$reader" "$(container_of reader)"
    expect "the secret $1" sesame "$(ask exec reader cat /run/secrets/password)"
}

# The secret belongs to a user id that also exists on the machine, as 1000 often does.
check_secrets() {
    useradd --uid 1000 --create-home person
    printf sesame >/tmp/password
    quietly ask secret create password /tmp/password
    create_service reader --on-disconnect keep --user 1000 --secret source=password,uid=1000,gid=1000,mode=0400 busybox -- sleep 100000
    reader=$(container_of reader)
    prints 'docker-default (enforce)' docker exec "$reader" cat /proc/1/attr/current || fail "AppArmor does not confine the task"
    check_secret_is_read "at first"
    systemctl restart goat-worker
    start_agent
    check_secret_is_read "after a restart of the agent"
}

check_logout() {
    prints 'b false' busctl get-property org.freedesktop.login1 /org/freedesktop/login1 org.freedesktop.login1.Manager RemoveIPC ||
        fail "logind would delete sent files"
    # A secret also outlasts the opposite choice of an operator.
    printf '%s\n' '[Login]' RemoveIPC=yes | install -D -m 644 /dev/stdin /etc/systemd/logind.conf.d/99-own.conf
    systemctl restart systemd-logind
    runuser --login person -c 'touch /dev/shm/of-person && loginctl show-user person' >/tmp/log || fail "logind has no session of the user"
    wait_until "RemoveIPC deletes the user's file" test ! -e /dev/shm/of-person
    check_secret_is_read "after a logout"
}

permit_of() { docker inspect -f '{{range .Mounts}}{{if eq .Destination "/.goat-permit"}}{{.Source}}{{end}}{{end}}' "$1" | grep .; }

check_sealed() { # CONTAINER
    local permit output
    permit=$(permit_of "$1") || fail "the container has no permit"
    wait_until "the container has ended" has_ended "$1"
    wait_until "the permit is deleted" test ! -e "$permit"
    ! output=$(docker start "$1" 2>&1) || fail "a sealed container has started"
    [[ $output == *"$permit"* ]] || fail "the start failed, but not for the permit: $output"
    has_ended "$1" || fail "a sealed container runs"
}

check_seal() {
    local first second
    create_service leased --on-disconnect stop busybox -- sleep 100000
    first=$(container_of leased)
    quietly docker kill "$first"
    wait_until "the container has ended" has_ended "$first"
    wait_until "the task has a successor" container_of leased
    second=$(container_of leased)
    [ "$first" != "$second" ] || fail "the ended container runs again"
    check_sealed "$first"
    expect "the running container before the agent stops" "$second" "$(container_of leased)"
    systemctl stop goat-worker
    check_sealed "$first"
    step "the seal: the watchdog ends a task at the end of its lease"
    check_sealed "$second"
    start_agent
    wait_until "the task has a successor" container_of leased
    quietly ask service rm leased
}

fetch() { timeout 30 busybox wget -qO- "$1"; }
check_traffic() {
    # shellcheck disable=SC2016 # The container's shell expands the variable.
    expect "the answers to web and tasks.web" "hello hello " \
        "$(docker exec "$client" sh -c 'for name in web tasks.web; do echo -n "$(timeout 30 wget -qO- "http://$name:8080") "; done')"
    expect "the ingress port, from the neighbour" hello "$(ip netns exec neighbour timeout 30 busybox wget -qO- "http://$ADDRESS:8000")"
    expect "the ingress port on $ADDRESS" hello "$(fetch "http://$ADDRESS:8000")"
    expect "the ingress port on 127.0.0.1" hello "$(fetch http://127.0.0.1:8000)"
    prints "$OUTSIDE_ADDRESS" docker exec "$client" nslookup -type=a "$OUTSIDE_NAME" || fail "the task does not resolve $OUTSIDE_NAME"
}

check_network() {
    quietly ask network create shop
    create_service web --on-disconnect keep --network shop -p published=8000,target=8080,mode=ingress busybox -- sh -c "$SERVER"
    create_service client --on-disconnect keep --network shop busybox -- sleep 100000
    client=$(container_of client)
    wait_until "the ingress port answers" fetch http://127.0.0.1:8000
    check_traffic
    # The agent's proxy would also answer on an ingress port.
    prints 8000 nft list ruleset 2>/dev/null || fail "nftables has no rule for the ingress port"
    # Only systemd-resolved knows this name.
    prints 127.0.0.54 docker exec "$client" nslookup -type=a _localdnsproxy || fail "the task's queries do not reach systemd-resolved"
}

interfaces() { ip -brief link | awk '/^gt/ { print $1 }'; }
kernel_state() {
    local interface
    for interface in $(interfaces); do
        ip -brief link show dev "$interface"
        ip -brief link show master "$interface"
        ip -4 -brief address show dev "$interface"
        ip -4 route show dev "$interface"
        grep -H . "/proc/sys/net/ipv4/conf/$interface"/{proxy_arp,route_localnet,forwarding}
    done
}
check_network_untouched() { # PROGRAM
    diff /tmp/kernel-state <(kernel_state) || fail "$1 has changed the interfaces of networks"
    check_traffic
}

check_unmanaged() { # INTERFACES
    local interface
    expect "the number of the agent's interfaces" "$1" "$(interfaces | wc -l)"
    for interface in $(interfaces); do
        wait_until "systemd-networkd ignores $interface" prints unmanaged networkctl list "$interface"
        prints unmanaged nmcli -g GENERAL.STATE device show "$interface" || fail "NetworkManager manages $interface"
    done
}

check_encrypted_network() {
    quietly ask network create --opt encrypted private
    create_service hidden --on-disconnect keep --network private busybox -- sh -c "$SERVER"
    expect "the number of WireGuard interfaces" 1 "$(ip -brief link show type wireguard | grep -c ^gt)"
    wait_until "a task reaches its own service" prints hello docker exec "$(container_of hidden)" wget -qO- http://hidden:8080
}

# The agent is stopped, because it would repair the damage.
check_networkd() {
    # Two tunnels, and the bridges of shop, private and ingress.
    check_unmanaged 5
    systemctl stop goat-worker
    kernel_state >/tmp/kernel-state
    systemctl restart systemd-networkd
    ip link add other type bridge
    wait_until "systemd-networkd configures other interfaces" prints 90-all.network networkctl status other
    wait_until "the machine resolves $OUTSIDE_NAME" prints "$OUTSIDE_ADDRESS" getent ahostsv4 "$OUTSIDE_NAME"
    check_network_untouched systemd-networkd
}

check_network_manager() {
    nmcli networking off
    wait_until "NetworkManager releases Docker's bridge" prints unmanaged nmcli -g GENERAL.STATE device show docker0
    nmcli networking on
    systemctl restart NetworkManager
    quietly nm-online --wait-for-startup --timeout "$PATIENCE_S"
    check_network_untouched NetworkManager
    start_agent
    check_unmanaged 5
    check_traffic
}

check_units() {
    local unit
    for unit in goat-manager goat-worker; do
        expect "the state of $unit" active "$(property "$unit" ActiveState)"
        ! journalctl -q -u "$unit" --grep 'Scheduled restart job' || fail "systemd had to restart $unit"
    done
}

step "start Docker, systemd-networkd and NetworkManager"
prepare_machine
check_machine
step "install the packages, and start a manager and a worker"
start_cluster
step "goat-worker check"
check_worker_check
step "a task reads a secret, also after a restart of the agent"
check_secrets
step "the secret outlasts a logout with RemoveIPC"
check_logout
step "the seal: an ended container does not start, with and without the agent"
check_seal
step "a network: names of services, an outside name, an ingress port"
check_network
step "an encrypted network with the kernel's WireGuard"
check_encrypted_network
step "restart systemd-networkd, which has a file that matches all interfaces"
check_networkd
step "switch NetworkManager off and on, and restart it"
check_network_manager
check_units
step "all checks passed"
