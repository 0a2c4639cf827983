//! Names and packets next to the rules, programs and stacks of others.

use crate::site::Site;

/// A page that shows the name of its service and the address of the client.
const SERVER: &str = r##"sh -c 'mkdir /www/cgi-bin; printf "#!/bin/sh\necho\necho \$GOAT_SERVICE \$REMOTE_ADDR" >/www/cgi-bin/a
    chmod +x /www/cgi-bin/a; exec httpd -f -p 0.0.0.0:80 -h /www'"##;
const OPTIONS: &str = "--stop-grace 0s --on-disconnect keep --health-interval 1s --health-retries 60";

/// Returns the answer that a task gets from a host.
fn get(site: &Site, task: &str, host: &str) -> String {
    site.ok(&format!("goatctl exec {task} -- timeout 20 wget -qO- http://{host}/cgi-bin/a"))
}

#[test]
fn names_and_ports_work_next_to_the_rules_and_programs_of_the_machine() {
    let Some(site) = Site::up(1, 2) else { return };
    // Its health check passes only if it reaches itself by the name of its service.
    site.ok(&format!(
        "goatctl network create lan
         create --name web --network lan --constraint node.name==w1 --hostname 'page-{{{{.Task.Slot}}}}' {OPTIONS} \
             -p published=8000,target=80,mode=ingress --health-cmd 'wget -qO- http://web/cgi-bin/a' bb:1 -- {SERVER} &
         create --name plain --constraint node.name==w1 -p 192.0.2.1:8080:80 {OPTIONS} \
             --health-cmd 'wget -qO- http://127.0.0.1/cgi-bin/a' bb:1 -- {SERVER} &
         for n in 1 2; do
             create --name c$n --network lan --constraint node.name==w$n --dns-option ndots:1 --stop-grace 0s \
                 --on-disconnect keep bb:1 -- sleep 9999 &
         done
         for _ in 1 2 3 4; do wait -n; done"
    ));
    for n in [1, 2] {
        site.until("the ingress port answers", || is_open(&site, &format!("on {n}"), "127.0.0.1"));
    }
    a_task_has_the_names_that_it_has_in_swarm(&site);
    a_server_sees_the_address_of_a_client_on_its_own_node(&site);
    assert!(get(&site, "c1.1", "192.0.2.1:8080").starts_with("plain "), "a host port of a service without a network");
    another_dns_server_can_listen_on_all_addresses(&site);
    the_rules_of_the_operator_come_first(&site);
}

fn is_open(site: &Site, place: &str, host: &str) -> bool {
    site.run(&format!("{place} curl -s --noproxy '*' -m 2 http://{host}:8000/cgi-bin/a")).out.starts_with("web ")
}

fn a_task_has_the_names_that_it_has_in_swarm(site: &Site) {
    let task = site.tasks("web", "running").remove(0);
    let [id, container] = ["id", "container_id"].map(|key| task[key].as_str().expect("an id").to_owned());
    for name in ["web", "web.lan", "tasks.web.lan", "page-1", &format!("web.1.{id}"), &container[..12]] {
        assert!(get(site, "c2.1", name).starts_with("web "), "{name}");
    }
}

fn a_server_sees_the_address_of_a_client_on_its_own_node(site: &Site) {
    let address = site.ok("goatctl exec c1.1 -- hostname -i");
    assert_eq!(get(site, "c1.1", "web"), format!("web {address}"));
}

fn another_dns_server_can_listen_on_all_addresses(site: &Site) {
    site.ok(r#"on 2 python3 -c '
import socket, subprocess
tcp, udp = socket.create_server(("", 53)), socket.socket(type=socket.SOCK_DGRAM)
udp.bind(("", 53))
subprocess.run("nsenter --net=/proc/'$$'/ns/net goatctl exec c2.1 -- nslookup -type=a web.".split(), check=True)'"#);
}

fn the_rules_of_the_operator_come_first(site: &Site) {
    // A reload of the operator's firewall, in one step: rules that the agent added in between would come first for a while.
    let rules = "*filter\n-F DOCKER-USER\n-A DOCKER-USER -i eth0 -p tcp --dport 80 -j DROP\nCOMMIT";
    site.ok(&format!("echo '{rules}' | on 1 iptables-restore --wait --noflush"));
    site.until("the agent has added its rules", || site.ok("on 1 iptables -S DOCKER-USER").contains(" gt"));
    assert!(!is_open(site, "outside", "192.0.2.1"), "the operator has closed the port");
    site.ok("on 1 iptables -I DOCKER-USER -s 192.0.2.0/24 -j RETURN; on 2 iptables -I DOCKER-USER -j RETURN");
    for host in ["192.0.2.1", "192.0.2.2"] {
        site.until("the operator has opened the port", || is_open(site, "outside", host));
    }
}

#[test]
fn a_small_subnet_is_filled_and_a_blocked_tunnel_is_named() {
    let Some(site) = Site::up(1, 2) else { return };
    let virtual_ip = "10.9.0.57";
    // Six virtual IPs fit into the first eighth of the subnet, and five tasks into each other one.
    site.ok(&format!(
        "goatctl network create --subnet 10.9.0.0/26 --ipv6 lan
         for n in 1 2 3 4 5 6; do create --name idle$n --network lan --replicas 0 bb:1; done
         create --name filler --network lan --constraint node.name==w1 --replicas 5 --stop-grace 0s bb:1 -- sleep 9999
         create --name web --network lan --constraint node.name==w1 {OPTIONS} \
             --health-cmd 'wget -qO- http://127.0.0.1/cgi-bin/a' bb:1 -- {SERVER}
         create --name client --network lan --constraint node.name==w2 --stop-grace 0s bb:1 -- sleep 9999"
    ));
    assert_eq!(site.ok("goatctl exec web.1 -- hostname -i | grep -o '10[.][0-9.]*'"), "10.9.0.18");
    for task in ["client.1", "filler.1", "web.1"] {
        site.until("the task reaches web", || {
            site.run(&format!("goatctl exec {task} -- timeout 5 wget -qO- http://{virtual_ip}/cgi-bin/a")).code == 0
        });
        assert!(site.ok(&format!("goatctl exec {task} -- nslookup -type=a web.")).contains(virtual_ip));
    }
    let warning =
        "no packets pass the tunnel between w1 and w2, so their tasks do not reach each other; allow UDP port 4789";
    let is_named = || site.run("goatctl status 2>&1").out.contains(warning);
    assert!(!is_named());
    site.ok("on 1 iptables -I INPUT -p udp --dport 4789 -j DROP");
    site.until("the status names the port", is_named);
    site.ok("on 1 iptables -D INPUT -p udp --dport 4789 -j DROP");
    site.until("probes pass again", || {
        site.ok("cat $GOAT_TESTCLUSTER_DIR/logs/w2.log").contains("pass all tunnels again")
    });
}

/// Docker 20.10 can deadlock when containers end at the same time. Each of `$GOAT_ROUNDS` takes half a minute.
#[test]
fn many_tasks_are_removed_at_once() {
    let Some(site) = Site::up(1, 1) else { return };
    site.ok("goatctl network create lan");
    for round in 1..=std::env::var("GOAT_ROUNDS").map_or(1, |text| text.parse().expect("a number")) {
        site.ok("create --name many --network lan --replicas 60 --on-disconnect keep bb:1 -- \
                     sh -c 'trap exit TERM; sleep 9999 & wait'
                 goatctl service rm many");
        site.until("all containers are gone", || {
            site.ok("timeout 60 docker -H unix://$GOAT_TESTCLUSTER_DIR/d1/docker.sock ps -aq").is_empty()
        });
        println!("round {round} has passed");
    }
}
