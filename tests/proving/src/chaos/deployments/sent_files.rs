//! A stack whose task appends its records next to a file that `apply` sends.
//!
//! - **The files are those of the revision.** Whenever the service has settled, that file has the version of its spec.

use goat_proto::v1;
use goat_testcluster::cluster::echo;

use super::super::checks::specs::VERSION;
use super::Deployments;

pub(super) const SERVICE: &str = "notes-db";
pub(super) const VOLUME: &str = "notes__copy.notes";
const DIRECTORY: &str = "notes";
const FILE: &str = "version";

/// Writes a version of the project, and returns the command that deploys it.
pub(super) fn apply_command(deployments: &Deployments, version: u32) -> anyhow::Result<String> {
    std::fs::create_dir_all(deployments.path(DIRECTORY)?)?;
    deployments.write_file(&format!("{DIRECTORY}/{FILE}"), &version.to_string())?;
    let text = format!(
        "services:
  db:
    image: {image}
    pull_policy: never
    network_mode: bridge
    stop_grace_period: 2s
    volumes: [./{DIRECTORY}:/data]
    environment: {{{VERSION}: '{version}', ECHO_APPEND_TO: /data/records, ECHO_LINGER_MS: '700'}}
    deploy:
      update_config: {{monitor: 500ms, failure_action: rollback, x-progress_deadline: 8s}}
      rollback_config: {{monitor: 500ms, failure_action: continue}}
",
        image = echo::image()
    );
    Ok(format!("apply --stack notes --resolve-image never --file {}", deployments.write_file("notes.yaml", &text)?))
}

/// Compares the sent file next to the newest records with the spec that runs.
pub(super) fn check(deployments: &Deployments, spec: &v1::ServiceSpec) -> Option<String> {
    let copies = deployments.record_files().into_iter().filter(|((volume, _), _)| volume == VOLUME);
    let readable = copies.filter_map(|(_, path)| Some((path.metadata().ok()?.len(), path)));
    let (_, records) = readable.max()?;
    let found = std::fs::read_to_string(records.with_file_name(FILE)).ok();
    let version = spec.env.get(VERSION);
    (found.as_ref() != version).then(|| format!("{SERVICE} runs the version {version:?} with the files of {found:?}"))
}
