//! Saves the volume of `db` with restic, and restores it into further volumes. Only the last backup is kept.
//!
//! - **True verdicts.** A restore that ends with exit code 0 has all records from before the last successful backup.
//! - **The last good backup stays.** At the end, restic itself finds those records in the store.

use anyhow::Context as _;
use tokio::process::Command;

use super::owner::Owner;
use super::{DB_VOLUME, Deployments, RECORDS};

const PASSWORD: &str = "backup-password";
const STORE: &str = "store";

pub(super) async fn create_password(deployments: &Deployments) -> anyhow::Result<()> {
    deployments.require(&deployments.secret_command(PASSWORD, PASSWORD)?).await
}

pub(super) fn store_options(deployments: &Deployments) -> anyhow::Result<String> {
    Ok(format!("--store {} --password-secret {PASSWORD}", deployments.path(STORE)?))
}

/// Returns the records in the newest copy of a volume.
fn records(deployments: &Deployments, volume: &str) -> String {
    let copies = deployments.check_data().into_iter().filter(|((name, _), _)| name == volume);
    copies.map(|(_, text)| text).max_by_key(String::len).unwrap_or_default()
}

/// Makes a backup, and restores the newest one as a volume with this number.
pub(super) async fn save_and_restore(owner: &Owner<'_>, number: u32) -> anyhow::Result<()> {
    let deployments = &owner.env.deployments;
    let before = records(deployments, DB_VOLUME);
    let store = store_options(deployments)?;
    if owner.goatctl(&format!("volume backup {DB_VOLUME} --stop --keep-last 1 {store}")).await {
        deployments.findings().saved_records = Some(before);
        *owner.env.state().changes.entry("user: a backup has succeeded").or_default() += 1;
    }
    let saved = deployments.findings().saved_records.clone().context("no backup has succeeded yet")?;
    let copy = format!("restored-{number}");
    if owner.goatctl(&format!("volume restore {DB_VOLUME} --as {copy}")).await {
        let restored = records(deployments, &copy);
        if !restored.starts_with(&saved) || !records(deployments, DB_VOLUME).starts_with(&restored) {
            owner.violation(format!("the restore of {copy} ended with exit code 0, but it lacks the saved records"));
        }
        *owner.env.state().changes.entry("user: a restore has succeeded").or_default() += 1;
    }
    Ok(())
}

/// Fails unless a backup in the store has the records from before the last successful one.
pub(super) async fn check_store(deployments: &Deployments) -> anyhow::Result<()> {
    let Some(saved) = deployments.findings().saved_records.clone() else { return Ok(()) };
    let store = deployments.path(STORE)?;
    let restic = async |arguments: &[&str]| {
        let mut command = Command::new("restic");
        command.args(["--no-lock", "--no-cache", "--repo", &store]).args(arguments).env("RESTIC_PASSWORD", PASSWORD);
        anyhow::Ok(String::from_utf8_lossy(&command.output().await.context("cannot run restic")?.stdout).into_owned())
    };
    for id in restic(&["list", "snapshots"]).await?.lines() {
        if restic(&["dump", id, &format!("/_data/{RECORDS}")]).await?.starts_with(&saved) {
            return Ok(());
        }
    }
    anyhow::bail!("the store has lost the last good backup of {DB_VOLUME}")
}
