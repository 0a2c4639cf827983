//! `machine`: sets up, lists, upgrades and removes machines over SSH. Progress goes to standard error, and the list of machines to
//! standard output.

mod checks;
mod members;
mod remote;
mod removal;
mod setup;
mod ssh;
mod upgrade;

use crate::cli::MachineCommand;
use crate::client::Client;
use crate::command_context::CommandContext;
use crate::context::{Contexts, Globals, config_dir, resolve};
use crate::exit::Failure;
use crate::output::Output;
use remote::Programs;

pub async fn run(command: MachineCommand, globals: Globals, out: Output) -> Result<(), Failure> {
    let context = match command {
        MachineCommand::Ls => connect(&globals, out)?,
        MachineCommand::Init { destination, name, install } => {
            let programs = Programs::load(&install.programs)?;
            let mut machine = setup::init(&destination, &name, &install, &programs).await?;
            let own = Globals { address: None, credentials: None, plaintext: false, context: Some(name), ..globals };
            let context = connect_patiently(&own, out)?;
            setup::add_worker(&context.client, &mut machine, &programs, true).await?;
            context
        }
        MachineCommand::Add { destinations, role, install } => {
            if destinations.len() > 1 && (install.advertise.is_some() || install.machine_name.is_some()) {
                return Err(Failure::usage("--advertise and --machine-name are for one machine; add one at a time"));
            }
            let context = connect_patiently(&globals, out)?;
            let programs = Programs::load(&install.programs)?;
            for destination in destinations {
                if let Some(manager) = setup::add(&context.client, &destination, role, &install, &programs).await? {
                    let address = setup::client_address(&manager).await?;
                    change_addresses(&globals, |known| known.extend((!known.contains(&address)).then_some(address)))?;
                }
            }
            setup::advise(&context.client).await?;
            context
        }
        MachineCommand::Rm { name, force, ssh } => {
            let removed = removal::run(&connect_patiently(&globals, out)?, &name, force, &ssh).await?;
            return change_addresses(&globals, |known| known.retain(|address| !removed.contains(address)));
        }
        MachineCommand::Upgrade { machines, programs, ssh } => {
            let context = connect_patiently(&globals, out)?;
            upgrade::run(&context.client, machines, &Programs::load(&programs)?, &ssh).await?;
            context
        }
    };
    members::ls(&context).await
}

fn connect(globals: &Globals, out: Output) -> Result<CommandContext, Failure> {
    let target = resolve(globals)?;
    Ok(CommandContext { client: Client::new(target.addresses, target.transport, globals.timeout), out })
}

/// For commands that start and stop managers.
fn connect_patiently(globals: &Globals, out: Output) -> Result<CommandContext, Failure> {
    connect(globals, out).inspect(|context| context.client.expect_interruptions())
}

/// Changes the managers of the saved context, if the command uses one. The last one stays.
fn change_addresses(globals: &Globals, change: impl FnOnce(&mut Vec<String>)) -> Result<(), Failure> {
    if globals.address.is_some() || globals.credentials.is_some() || globals.plaintext {
        return Ok(());
    }
    let dir = config_dir()?;
    let mut contexts = Contexts::read(&dir)?;
    let name = globals.context.clone().or(contexts.current.clone()).unwrap_or_default();
    let Some(saved) = contexts.contexts.get_mut(&name) else { return Ok(()) };
    change(&mut saved.addresses);
    if saved.addresses.is_empty() { Ok(()) } else { contexts.write(&dir) }
}
