//! The services that will open the files of a restore or an import. They may have no task on this node, or none at all.

use std::path::{Path, PathBuf};

use goat_core::model::{Mode, ServiceSpec, volume};
use goat_proto::v1::TransferOrder;

use super::job::{Error, Job};

#[derive(Debug, Clone)]
pub(super) struct NextServer {
    /// With the settings of its image, if the node has that.
    pub spec: ServiceSpec,
}

impl NextServer {
    pub async fn all_of(job: &Job<'_>, order: &TransferOrder) -> Result<Vec<Self>, Error> {
        let mut servers = Vec::new();
        for spec in order.servers.iter().filter_map(|wire| ServiceSpec::try_from(wire.clone()).ok()) {
            let image = job.machine.volumes().image_defaults(&spec.image).await?;
            servers.push(Self { spec: image.unwrap_or_default().complete(spec) });
        }
        Ok(servers)
    }

    /// Whether a task starts right after the transfer. Otherwise the user can still change its settings.
    pub fn starts(&self) -> bool {
        self.spec.mode != Mode::Replicated { replicas: 0 }
    }

    /// Returns a directory of the container as a part of the transfer's volume. `None` for another place.
    pub fn part_of(&self, dir: &Path) -> Option<PathBuf> {
        let (mount, rest) = volume::mount_with(&self.spec, dir)?;
        (!mount.source.is_empty()).then(|| Path::new(&mount.subpath).components().chain(rest.components()).collect())
    }
}

/// The reason why a server would not have the data of the new files.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Mismatch {
    pub problem: String,
    /// The remedy once the service has no replicas, and the files are in place.
    pub change: &'static str,
    /// See [`NextServer::starts`].
    pub starts: bool,
}

impl Mismatch {
    /// Fails if the server would start with it.
    pub fn report(&self, job: &Job<'_>) -> Result<(), Error> {
        let Self { problem, change, starts } = self;
        if *starts {
            return Err(Error::permanent(format!(
                "{problem}; scale its service to 0, repeat this command, and {change}"
            )));
        }
        job.warn(&format!("{problem}; before you scale its service up, {change}"));
        Ok(())
    }
}
