//! Applying commands about managers.

use super::State;
use super::apply::{Apply, ApplyResult};
use super::command::{Answer, Refusal};
use super::keys::Key;
use crate::codec::Versioned;
use crate::model::validate::validate_name;
use crate::model::{Manager, ManagerRole, Version};

/// More managers make the Raft group slower, not safer.
pub const MAX_MANAGERS: usize = 32;
/// Number of removed managers that are kept in the table. Older ones are deleted.
const MAX_REMOVED_MANAGERS: usize = 1_000;
const MAX_ADDRESS_BYTES: usize = 300;

impl Versioned for Manager {}

pub(super) fn add_manager(apply: &mut Apply<'_>, name: &str, address: &str) -> ApplyResult {
    validate_name(name)?;
    check_address(address)?;
    let mut count = 0;
    for member in apply.state.managers.values().filter(|manager| manager.is_member()) {
        if member.name == name {
            return Err(Refusal::ManagerNameTaken { name: name.to_owned(), id: member.id });
        }
        if member.address == address {
            return Err(Refusal::ManagerAddressTaken { address: address.to_owned(), name: member.name.clone() });
        }
        count += 1;
    }
    if count >= MAX_MANAGERS {
        return Err(Refusal::Impossible {
            what: format!("there are {count} managers already, the most that a cluster may have; remove one first"),
        });
    }
    let id = apply.state.managers.last_key_value().map_or(Some(1), |(last, _)| last.checked_add(1));
    let id = id.ok_or_else(|| Refusal::Impossible { what: "the numbers of managers have run out".into() })?;
    put_voter(apply, id.max(apply.state.meta.next_manager_id), name, address)
}

/// Writes the row of a manager that joins now.
pub(super) fn put_voter(apply: &mut Apply<'_>, id: u64, name: &str, address: &str) -> ApplyResult {
    let (name, address) = (name.to_owned(), address.to_owned());
    put_manager(
        apply,
        Manager { id, name, address, role: ManagerRole::Voter, joined_at_ms: apply.now_ms, version: Version(0) },
    )
}

fn member(state: &State, id: u64) -> Result<&Manager, Refusal> {
    let manager = state.manager(id).ok_or(Refusal::NoSuchManager { id })?;
    if manager.is_member() { Ok(manager) } else { Err(Refusal::ManagerRemoved { name: manager.name.clone() }) }
}

pub(super) fn set_manager(apply: &mut Apply<'_>, id: u64, standing: ManagerRole) -> ApplyResult {
    let manager = apply.state.managers.get(&id).ok_or(Refusal::NoSuchManager { id })?;
    if manager.role == ManagerRole::Removed {
        if standing == ManagerRole::Removed {
            return Ok(Answer::Manager { id, version: manager.version });
        }
        return Err(Refusal::ManagerRemoved { name: manager.name.clone() });
    }
    let is_voter = |other: &&Manager| other.role == ManagerRole::Voter;
    let others = apply.state.managers.values().filter(|other| other.id != id).filter(is_voter).count();
    if standing != ManagerRole::Voter && others == 0 {
        return Err(Refusal::LastManager { name: manager.name.clone() });
    }
    let manager = Manager { role: standing, ..manager.clone() };
    let done = put_manager(apply, manager);
    prune_removed_managers(apply);
    done
}

pub(super) fn set_manager_address(apply: &mut Apply<'_>, id: u64, address: &str) -> ApplyResult {
    check_address(address)?;
    let manager = member(apply.state, id)?;
    let mut others = apply.state.managers.values().filter(|other| other.is_member() && other.id != id);
    if let Some(holder) = others.find(|other| other.address == address) {
        return Err(Refusal::ManagerAddressTaken { address: address.to_owned(), name: holder.name.clone() });
    }
    let manager = Manager { address: address.to_owned(), ..manager.clone() };
    put_manager(apply, manager)
}

/// Makes one manager the only one. Skips the versions and manager ids that lost managers may have assigned, and
/// removes those managers, so that they are rejected if they return.
pub(super) fn recover(apply: &mut Apply<'_>, survivor: u64, address: Option<&str>, skip_versions: u64) -> ApplyResult {
    let own = member(apply.state, survivor)?.clone();
    if let Some(address) = address {
        check_address(address)?;
    }
    advance_versions(apply, skip_versions, apply.state.next_free_manager_id());
    remove_other_managers(apply, survivor)?;
    let address = address.map_or(own.address.clone(), str::to_owned);
    let done = put_manager(apply, Manager { role: ManagerRole::Voter, address, ..own });
    prune_removed_managers(apply);
    done
}

/// Raises the next version and the next manager id above everything that lost managers can have assigned.
pub(super) fn advance_versions(apply: &mut Apply<'_>, versions: u64, next_manager_id: u64) {
    let meta = &mut apply.state.meta;
    meta.index_base = meta.index_base.saturating_add(versions);
    meta.next_manager_id = meta.next_manager_id.max(next_manager_id);
    apply.version.0 = apply.version.0.saturating_add(versions);
    apply.rows.push(State::meta_row(&apply.state.meta));
    super::volumes::transfers::abandon_all(apply);
}

pub(super) fn remove_other_managers(apply: &mut Apply<'_>, survivor: u64) -> Result<(), Refusal> {
    let members = apply.state.managers.values().filter(|other| other.is_member() && other.id != survivor);
    for lost in members.cloned().collect::<Vec<_>>() {
        put_manager(apply, Manager { role: ManagerRole::Removed, ..lost })?;
    }
    Ok(())
}

/// Deletes the oldest removed managers beyond the limit. Keeps the highest id, because the next id is derived from
/// it.
fn prune_removed_managers(apply: &mut Apply<'_>) {
    let managers = &apply.state.managers;
    let highest = managers.last_key_value().map(|(id, _)| *id);
    let removed: Vec<u64> =
        managers.values().filter(|manager| !manager.is_member()).map(|manager| manager.id).collect();
    let surplus = removed.len().saturating_sub(MAX_REMOVED_MANAGERS);
    for id in removed.into_iter().take(surplus).filter(|id| Some(*id) != highest) {
        apply.state.managers.remove(&id);
        apply.delete(Key::Manager(id));
    }
}

fn put_manager(apply: &mut Apply<'_>, mut manager: Manager) -> ApplyResult {
    let (id, version) = (manager.id, apply.version);
    manager.version = version;
    apply.write(Key::Manager(id), &manager);
    apply.state.managers.insert(id, manager);
    apply.changes.managers.push(id);
    Ok(Answer::Manager { id, version })
}

pub(super) fn check_address(address: &str) -> Result<(), Refusal> {
    let port = address.rsplit_once(':').filter(|(host, _)| !host.is_empty()).map(|(_, port)| port.parse::<u16>());
    let is_fine = address.len() <= MAX_ADDRESS_BYTES
        && address.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'/')
        && matches!(port, Some(Ok(1..)));
    if is_fine {
        return Ok(());
    }
    let shown: String = address.chars().take(MAX_ADDRESS_BYTES).collect();
    let problem = format!("{shown:?} is not an address: HOST:PORT is expected, as in 10.0.0.1:7700");
    Err(Refusal::Invalid { field: "address".into(), problem })
}
