//! Connects to the cluster if the command needs it, and calls the function of the command. Only `main` uses this module.

use std::path::{Path, PathBuf};

use clap::CommandFactory;
use clap_complete::Shell;
use goat_core::model::FileKind;
use goat_tls::Role;

use crate::cli::{
    Cli, ClusterCommand, Command, ContextCommand, ConvergeFlags, ImportCommand, ManagerCommand, NodeCommand,
    OperatorCommand, RaftCommand, ServiceCommand, SnapshotCommand, TaskCommand, VolumeCommand,
};
use crate::client::{Client, expiry};
use crate::cmd::volume::{backup, transfer};
use crate::cmd::{
    apply, audit, authority, clients, cluster, context, copy, debug, docker_context, docker_socket, events, exec, file,
    image, import, job, keys, manager, network, node, node_removal, ps, raft, registry, removal, restore, revisions,
    rollback_data, route, service, service_logs, snapshot, stack, stats, status, task, update, volume, webhook,
    what_if,
};
use crate::command_context::CommandContext;
use crate::context::{ResolvedTarget, resolve};
use crate::exit::{Failure, print_stderr};
use crate::output::Output;
use crate::{dashboard, machine};

pub async fn run(cli: Cli) -> Result<(), Failure> {
    let out = Output::new(cli.globals.output);
    cli.command.converge_flags().map_or(Ok(()), ConvergeFlags::check)?;
    let command = match cli.command {
        Command::Completion { shell } => return completion(&out, shell),
        Command::Man { dir } => return man(&dir),
        Command::Machine(command) => return machine::run(command, cli.globals, out).await,
        Command::Operator(OperatorCommand::Snapshot(SnapshotCommand::Inspect { file })) => {
            return snapshot::inspect(&out, &file);
        }
        Command::Import(ImportCommand::Swarm(args)) => return import::swarm(&args, &out),
        Command::Version { client: true } => return status::client_version(&out),
        Command::Context(ContextCommand::ExportDocker(args)) => {
            return docker_context::export(args, &cli.globals, &out);
        }
        Command::Context(command) if !matches!(command, ContextCommand::Renew | ContextCommand::ServeDocker { .. }) => {
            return context::run(command, cli.globals, &out);
        }
        command => command,
    };
    let ResolvedTarget { addresses, transport, credentials } = resolve(&cli.globals)?;
    let own = transport.credentials().filter(|own| own.subject().role == Role::Client);
    // No renewal would extend a fixed term.
    let is_renewable = own.as_ref().is_some_and(|own| !own.has_fixed_term());
    let expires = credentials.as_ref().zip(own).map(|(file, own)| (own.validity().1, file.display().to_string()));
    if let Some(warning) =
        expires.as_ref().filter(|_| is_renewable).and_then(|(until_s, file)| expiry::warning(*until_s, file))
    {
        print_stderr(&warning);
    }
    let context = CommandContext { client: Client::new(addresses, transport, cli.globals.timeout), out };
    let done = run_asking(&context, command, credentials).await;
    done.map_err(|failure| match &expires {
        Some((until_s, file)) => expiry::explain_expired(failure, *until_s, file),
        None => failure,
    })
}

/// Runs a command that needs a manager.
async fn run_asking(context: &CommandContext, command: Command, credentials: Option<PathBuf>) -> Result<(), Failure> {
    match command {
        Command::Context(ContextCommand::ServeDocker { socket }) => {
            docker_socket::serve(context, &socket, credentials.as_deref()).await
        }
        Command::Context(_) => context::renew(context, credentials).await,
        Command::Cluster(command) => run_cluster(context, command, credentials.as_deref()).await,
        Command::Run(run) => service::run(context, run).await,
        Command::Service(command) => run_service(context, command).await,
        Command::Job(command) => job::run(context, command).await,
        Command::Apply(args) => apply::apply(context, args).await,
        Command::Stack(command) => stack::run(context, command).await,
        Command::Task(command) => run_task(context, command).await,
        Command::Exec(args) => exec::exec(context, args).await,
        Command::Cp { source, destination } => copy::copy(context, &source, &destination).await,
        Command::Stats { service, node } => stats::stats(context, service, node).await,
        Command::Network(command) => network::run(context, command).await,
        Command::Route(command) => route::run(context, command).await,
        Command::Volume(command) => run_volume(context, command).await,
        Command::Image(command) => image::run(context, command).await,
        Command::Registry(command) => registry::run(context, command).await,
        Command::Secret(command) => file::run(context, FileKind::Secret, command).await,
        Command::Config(command) => file::run(context, FileKind::Config, command).await,
        Command::Rebalance { dry_run, wait } => task::rebalance(context, dry_run, &wait).await,
        Command::Node(command) => run_node(context, command).await,
        Command::Manager(command) => run_manager(context, command, credentials.as_deref()).await,
        Command::Operator(command) => run_operator(context, command).await,
        Command::Status(read) => status::status(context, &read).await,
        Command::WhatIf(args) => what_if::run(context, args).await,
        Command::Events(events) => events::events(context, events).await,
        Command::Audit(args) => audit::audit(context, args).await,
        Command::Ui(args) => dashboard::run(context, args).await,
        Command::Whoami => clients::whoami(context).await,
        Command::Version { .. } => status::versions(context).await,
        Command::Completion { .. } | Command::Man { .. } | Command::Import(_) | Command::Machine(_) => {
            unreachable!("handled without a manager")
        }
    }
}

async fn run_operator(context: &CommandContext, command: OperatorCommand) -> Result<(), Failure> {
    use OperatorCommand::{Debug, Raft, Snapshot};
    match command {
        Raft(RaftCommand::ListPeers { quiet }) => raft::list_peers(context, quiet).await,
        Raft(RaftCommand::TransferLeader { to }) => raft::transfer_leader(context, to).await,
        Debug { file } => debug::debug(context, file).await,
        Snapshot(SnapshotCommand::Save { file }) => snapshot::save(context, &file).await,
        Snapshot(SnapshotCommand::Inspect { file }) => snapshot::inspect(&context.out, &file),
        Snapshot(SnapshotCommand::Restore(args)) => restore::restore(context, args).await,
    }
}

fn man(dir: &Path) -> Result<(), Failure> {
    let written = goat_system::man::write(Cli::command(), &crate::cli::man::MAN_PAGES, dir);
    written.map_err(|error| Failure::failed(format!("{}: {error}", dir.display())))
}

async fn run_service(context: &CommandContext, command: ServiceCommand) -> Result<(), Failure> {
    match command {
        ServiceCommand::Create { name, spec, wait, words } => {
            service::create(context, (name, words), *spec, &wait).await
        }
        ServiceCommand::Update { reference, image, lists, force, message, spec, wait, args } => {
            let patch = update::SpecPatch { image, lists: *lists, flags: *spec, args, force, ..Default::default() };
            update::update(context, reference, patch, message, &wait).await
        }
        ServiceCommand::Restart { reference, slot: Some(slot), wait } => {
            task::restart(context, format!("{reference}.{slot}"), &wait).await
        }
        ServiceCommand::Restart { reference, wait, .. } => update::restart(context, reference, &wait).await,
        ServiceCommand::Rollback { reference, to, force, message, wait } => {
            rollback_data::check(&context.client, &reference, to, force).await?;
            revisions::roll_back(context, reference, (to, message), &wait).await
        }
        ServiceCommand::Pause { reference } => revisions::pause(context, reference).await,
        ServiceCommand::Resume { reference, wait } => revisions::resume(context, reference, &wait).await,
        ServiceCommand::History { reference, read } => revisions::history(context, reference, &read).await,
        ServiceCommand::Diff { reference, from, to, read } => {
            revisions::diff(context, reference, (from, to), &read).await
        }
        ServiceCommand::Ls(list) => service::ls(context, &list).await,
        ServiceCommand::Ps { reference, current, list } => ps::ps(context, reference, current, &list).await,
        ServiceCommand::Logs { reference, flags } => service_logs::logs(context, reference, flags).await,
        ServiceCommand::Inspect { reference, read } => service::inspect(context, reference, &read).await,
        ServiceCommand::Scale { reference, replicas, wait } => {
            service::scale(context, reference, replicas, &wait).await
        }
        ServiceCommand::Rm { references, wait } => removal::rm(context, references, &wait).await,
    }
}

async fn run_task(context: &CommandContext, command: TaskCommand) -> Result<(), Failure> {
    match command {
        TaskCommand::Ls(args) => task::ls(context, args).await,
        TaskCommand::Inspect { reference, read } => task::inspect(context, reference, &read).await,
        TaskCommand::Stop { reference } => task::stop_task(context, reference).await,
        TaskCommand::Logs { reference, flags } => task::logs(context, flags.request(reference)).await,
    }
}

async fn run_volume(context: &CommandContext, command: VolumeCommand) -> Result<(), Failure> {
    match command {
        VolumeCommand::Ls => volume::ls(context, None).await,
        VolumeCommand::Inspect { name } => volume::ls(context, Some(&name)).await,
        VolumeCommand::Rm { name, node, forget, force } => volume::rm(context, &name, node, forget, force).await,
        VolumeCommand::Prune { force } => volume::prune(context, force).await,
        VolumeCommand::Move(args) => transfer::move_volumes(context, args).await,
        VolumeCommand::Backup(args) => backup::back_up(context, *args).await,
        VolumeCommand::Backups { name: Some(name), node, store } => backup::list(context, &name, node, store).await,
        VolumeCommand::Backups { name: None, node, store } => backup::overview(context, node, store).await,
        VolumeCommand::Restore(args) => volume::restore::restore(context, *args).await,
        VolumeCommand::Import(args) => volume::import::import(context, *args).await,
        VolumeCommand::Export { name, destination, node } => {
            volume::export::export(context, &name, &destination, node).await
        }
        VolumeCommand::Transfers => transfer::ls(context).await,
        VolumeCommand::Cancel { name } => transfer::cancel(context, &name).await,
    }
}

async fn run_node(context: &CommandContext, command: NodeCommand) -> Result<(), Failure> {
    match command {
        NodeCommand::Ls { state, list } => node::ls(context, state, &list).await,
        NodeCommand::Inspect { reference, read } => node::inspect(context, reference, &read).await,
        NodeCommand::Drain { reference, deadline, force, options, wait } => {
            if !node::prepare_drain(context, &reference, options, force, &wait).await? {
                return Ok(());
            }
            node::drain(context, reference, node::Drain { deadline, force, is_leaving: false }, &wait).await
        }
        NodeCommand::Label { reference, labels } => node::label(context, reference, labels).await,
        NodeCommand::Update { reference, availability, label_add, label_rm } => {
            node::update(context, reference, availability, label_add, label_rm).await
        }
        NodeCommand::Pause { reference } => node::change_availability(context, &reference, "pause", "paused").await,
        NodeCommand::Activate { reference } => node::change_availability(context, &reference, "active", "active").await,
        NodeCommand::Rm { references, force, powered_off } => {
            let options = node_removal::RemovalOptions { force, powered_off, abandons_volumes: force };
            node_removal::rm(context, references, options).await
        }
    }
}

async fn run_cluster(context: &CommandContext, command: ClusterCommand, file: Option<&Path>) -> Result<(), Failure> {
    match command {
        ClusterCommand::JoinToken { role, rotate, quiet } => authority::join_token(context, role, rotate, quiet).await,
        ClusterCommand::Ca { command } => authority::ca(context, command, file).await,
        ClusterCommand::IssueClient(args) => clients::issue(context, args).await,
        ClusterCommand::Freeze { length, .. } => cluster::freeze(context, length).await,
        ClusterCommand::Client(command) => clients::run(context, command).await,
        ClusterCommand::Leave { name, role, deadline, force, options, wait } => {
            cluster::leave(context, name, role, node::Drain { deadline, force, is_leaving: true }, options, &wait).await
        }
        ClusterCommand::Settings(flags) => cluster::settings(context, flags).await,
        ClusterCommand::Keys(command) => keys::run(context, command).await,
        ClusterCommand::Webhook { command } => webhook::run(context, command).await,
        ClusterCommand::Upgrade => cluster::upgrade(context).await,
    }
}

async fn run_manager(context: &CommandContext, command: ManagerCommand, file: Option<&Path>) -> Result<(), Failure> {
    use goat_core::model::ManagerRole::{Learner, Removed, Voter};
    match command {
        ManagerCommand::Ls { quiet } => manager::ls(context, quiet).await,
        ManagerCommand::Promote { manager, wait } => manager::set_role(context, manager, Voter, false, &wait).await,
        ManagerCommand::Demote { manager, force, wait } => {
            manager::set_role(context, manager, Learner, force, &wait).await
        }
        ManagerCommand::SetAddress { manager, new_address, force, wait } => {
            manager::set_address(context, manager, new_address, force, &wait).await
        }
        ManagerCommand::Rm { manager, force, compromised: true, wait } => {
            manager::rm(context, manager, force, &wait, file).await
        }
        ManagerCommand::Rm { manager, force, wait, .. } => {
            manager::set_role(context, manager, Removed, force, &wait).await
        }
    }
}

fn completion(out: &Output, shell: Shell) -> Result<(), Failure> {
    // Generate the script in memory, since the generator panics if a write fails.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "goatctl", &mut script);
    out.bytes(&script)
}
