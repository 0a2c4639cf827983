//! `machine init` and `machine add`. Each step first looks whether it is done, so an interrupted command can be repeated.

use std::net::{SocketAddr, SocketAddrV4};
use std::time::Duration;

use goat_core::membership::operator_advice;
use goat_proto::v1::SetManagerRequest;
use goat_tls::Credentials;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::checks::NewMachine;
use super::members::{Members, destination_of};
use super::remote::{Programs, Remote};
use crate::cli::{InstallFlags, MachineRole};
use crate::client::address::DEFAULT_PORT;
use crate::client::credentials::load_credentials;
use crate::client::{Client, Control, new_request_id};
use crate::cmd::authority::get_join_token;
use crate::cmd::context::{check_name, save_credentials};
use crate::cmd::manager::is_voter;
use crate::cmd::volume::unrecorded;
use crate::context::{Contexts, SavedContext, config_dir};
use crate::exit::{Failure, print_stderr};

/// The number of managers that a cluster gets by default.
const MANAGERS: usize = 3;
const WITH_ITS_CONTEXT: &str = "run `goatctl machine rm` with that cluster's context";
const WITHOUT_MANAGERS: &str = "if that has no manager left, see \"All managers are lost\" in docs/operations.md";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Creates the first manager, and saves and selects its context.
pub(super) async fn init(
    destination: &str,
    name: &str,
    flags: &InstallFlags,
    programs: &Programs,
) -> Result<NewMachine, Failure> {
    check_name(name)?;
    let dir = config_dir()?;
    let mut contexts = Contexts::read(&dir)?;
    let machine = NewMachine::examine(Remote::open(destination, &flags.ssh, None).await?, flags, true)?;
    let remote = &machine.remote;
    let is_taken = || {
        Failure::usage(format!("the context {name} belongs to another cluster"))
            .with_hint(format!("choose another --name, or run `goatctl context rm {name}`"))
    };
    if !remote.has("first") && (remote.has("manager") || remote.has("worker")) {
        let hint = format!("{WITH_ITS_CONTEXT}; {WITHOUT_MANAGERS}");
        return Err(remote.failure("it is a member of a cluster", hint));
    }
    if contexts.contexts.contains_key(name) && !remote.has("manager") {
        return Err(is_taken());
    }
    machine.prepare(programs, true, flags).await?;
    let pem = remote.ssh.step(&["init_manager", &machine.name, &machine.address.to_string()], &[]).await?;
    let credentials = Credentials::from_pem(&pem).map_err(|error| Failure::failed(error.to_string()))?;
    remote.run_service("start", &programs.manager).await?;
    if let Some(saved) = contexts.contexts.get(name) {
        let known = load_credentials(saved.credentials.as_ref().ok_or_else(is_taken)?)?;
        if known.subject().cluster != credentials.subject().cluster {
            return Err(is_taken());
        }
    } else {
        let addresses = vec![client_address(&machine).await?];
        let credentials = Some(save_credentials(&dir, name, &credentials)?);
        contexts.contexts.insert(name.to_owned(), SavedContext { addresses, credentials });
    }
    contexts.current = Some(name.to_owned());
    contexts.write(&dir)?;
    remote.say(&format!("is the first manager; the context {name} is saved and selected"));
    Ok(machine)
}

/// Returns the address at which this computer reaches the machine's manager. Behind NAT, it is the one of SSH.
pub(super) async fn client_address(machine: &NewMachine) -> Result<String, Failure> {
    let hosts = [Some(machine.address.to_string()), machine.remote.ssh.host_name().await];
    for host in hosts.into_iter().flatten() {
        if let Ok(Ok(_)) = timeout(CONNECT_TIMEOUT, TcpStream::connect((host.as_str(), DEFAULT_PORT))).await {
            let as_ip = host.parse().map(|ip| SocketAddr::new(ip, DEFAULT_PORT).to_string());
            return Ok(as_ip.unwrap_or_else(|_| format!("{host}:{DEFAULT_PORT}")));
        }
    }
    let hint = "allow that port for this computer, and repeat the command; it accepts only the cluster's certificates";
    Err(machine.remote.failure(&format!("this computer does not reach its TCP port {DEFAULT_PORT}"), hint))
}

async fn join(client: &Client, machine: &NewMachine, role: &str, members: &Members) -> Result<(), Failure> {
    let step = format!("join_{role}");
    let address = machine.address.to_string();
    let managers = members.managers.iter().filter(|peer| peer.reachable).map(|peer| peer.address.as_str());
    let words: Vec<_> = [step.as_str(), &machine.name, &address].into_iter().chain(managers).collect();
    let token = get_join_token(client, role, false).await? + "\n";
    machine.remote.ssh.step(&words, token.as_bytes()).await.map(drop)
}

/// Makes the machine a worker, and links it with its manager.
pub(super) async fn add_worker(
    client: &Client,
    machine: &mut NewMachine,
    programs: &Programs,
    is_manager: bool,
) -> Result<(), Failure> {
    join(client, machine, "worker", &Members::read(client).await?).await?;
    machine.remote.run_service("start", &programs.worker).await?;
    machine.remote.read_facts(None).await?;
    let remote = &machine.remote;
    let is_ready = |members: &Members| members.node_on(remote).is_some_and(|node| node.state == "ready");
    let members = Members::wait_until(client, remote, "the worker to be ready", is_ready).await?;
    let manager = members.manager_on(remote).filter(|_| is_manager).map(|peer| peer.name.as_str());
    members.link(client, remote, manager).await?;
    remote.say(&format!("is ready as {} at {}", machine.name, machine.address));
    if let Some(node) = members.node_on(remote)
        && let Err(failure) = unrecorded::warn_of_other_copies(client, node).await
    {
        remote.say(&format!("could not be searched for volumes of another cluster: {}", failure.message));
    }
    Ok(())
}

async fn add_manager(
    client: &Client,
    machine: &NewMachine,
    programs: &Programs,
    members: &Members,
) -> Result<(), Failure> {
    let remote = &machine.remote;
    let address = format!("{}:{DEFAULT_PORT}", machine.address);
    if !remote.has("manager") {
        // An interrupted attempt has left a manager that never ran.
        if let Some(unused) = members.managers.iter().find(|peer| peer.address == address && peer.role == "joining") {
            let reference = unused.id.to_string();
            let standing = "removed".into();
            let request = SetManagerRequest { request_id: new_request_id(), reference, standing, force: false };
            client.unary(request, Control::set_manager).await?;
        }
        join(client, machine, "manager", members).await?;
    }
    remote.run_service("start", &programs.manager).await?;
    let votes = |members: &Members| members.managers.iter().any(|peer| remote.has_address_of(peer) && is_voter(peer));
    Members::wait_until(client, remote, "the manager to vote", votes).await?;
    remote.say("is a manager");
    Ok(())
}

/// Refuses a machine of another cluster, and a name that another machine has.
async fn check_membership(client: &Client, machine: &NewMachine, members: &Members) -> Result<(), Failure> {
    let remote = &machine.remote;
    let name = &machine.name;
    let is_foreign_worker = remote.has("worker") && remote.fact("cluster") != client.get_status().await?.cluster_id;
    // `machine rm` with this context would refuse it.
    if is_foreign_worker && !remote.fact("cluster").is_empty() && members.manager_on(remote).is_none() {
        return Err(remote.failure("it belongs to another cluster", format!("{WITH_ITS_CONTEXT}; {WITHOUT_MANAGERS}")));
    }
    if is_foreign_worker || (remote.has("manager") && members.manager_on(remote).is_none()) {
        let hint = format!(
            "run `goatctl machine rm {}`, and repeat this command; if it is of another cluster, remove it with that cluster's context; \
             {WITHOUT_MANAGERS}",
            remote.ssh.destination
        );
        return Err(remote.failure("it belongs to another cluster, or was removed from this one", hint));
    }
    // The worker of an interrupted attempt may have registered since `members` was read.
    if remote.has("worker") && remote.has("accepted") && Members::read(client).await?.node_on(remote).is_none() {
        let hint = format!(
            "run `goatctl machine rm {}`, which keeps its volumes, and repeat this command",
            remote.ssh.destination
        );
        return Err(remote.failure("it was removed from this cluster, and still has GOAT's files", hint));
    }
    let has_other_node = members.node_named(name).is_some_and(|node| !remote.is_node(node));
    if has_other_node || members.managers.iter().any(|peer| peer.name == *name && !remote.has_address_of(peer)) {
        let hint = format!(
            "choose another with --machine-name; if that one is lost, `goatctl machine rm` with --force removes {name}"
        );
        return Err(remote.failure(&format!("another machine has the name {name}"), hint));
    }
    Ok(())
}

/// Adds a machine. Returns it if it is a manager.
pub(super) async fn add(
    client: &Client,
    destination: &str,
    role: Option<MachineRole>,
    flags: &InstallFlags,
    programs: &Programs,
) -> Result<Option<NewMachine>, Failure> {
    let members = Members::read(client).await?;
    let manager = members.managers.iter().find_map(|peer| peer.address.parse::<SocketAddrV4>().ok());
    let remote = Remote::open(destination, &flags.ssh, manager.map(|address| *address.ip())).await?;
    let mut machine = NewMachine::examine(remote, flags, false)?;
    let known = members.node_on(&machine.remote);
    machine.name = known.map_or(machine.name, |node| node.name.clone());
    check_membership(client, &machine, &members).await?;
    let others = members.managers.iter().filter(|peer| !machine.remote.has_address_of(peer)).count();
    let by_default = others < MANAGERS && known.and_then(destination_of).is_none();
    let is_manager = machine.remote.has("manager") || role.map_or(by_default, |role| role == MachineRole::Manager);
    machine.check_ports(&members, is_manager, flags).await?;
    machine.prepare(programs, is_manager, flags).await?;
    if is_manager {
        add_manager(client, &machine, programs, &members).await?;
    }
    add_worker(client, &mut machine, programs, is_manager).await?;
    Ok(is_manager.then_some(machine))
}

/// Warns of an even number of managers. One machine alone is a good cluster.
pub(super) async fn advise(client: &Client) -> Result<(), Failure> {
    let voters = Members::read(client).await?.managers.iter().filter(|peer| is_voter(peer)).count();
    operator_advice(voters)
        .iter()
        .filter(|_| voters > 1)
        .for_each(|advice| print_stderr(&format!("warning: {advice}")));
    Ok(())
}
