//! Image registries for a cluster with separate Docker daemons. One registry runs in each daemon's network namespace,
//! all with the same address and the same storage. An image therefore has the same name everywhere, and the registry of
//! a single worker can be made unreachable.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use bollard::{Docker, query_parameters as query};
use futures::StreamExt;
use tokio::process::Child;
use tokio::time::Instant;

use super::layout::Layout;
use super::{daemons, echo};
use crate::Error;

/// Docker accepts plain HTTP from loopback addresses.
const ADDRESS: &str = "127.0.0.1:5000";
const READY_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Log message of a registry that is ready.
const READY_MESSAGE: &str = "listening on";

/// The running registries by worker number.
#[derive(Debug, Default)]
pub struct Registries {
    running: BTreeMap<u8, Child>,
}

impl Registries {
    /// Starts a registry for each worker.
    pub async fn start(layout: &Layout) -> Result<Self, Error> {
        if !layout.has_daemons {
            return Err(Error::failed("registries require separate Docker daemons; start the cluster with --daemons"));
        }
        let mut registries = Self::default();
        for n in 1..=layout.workers {
            registries.add(layout, n).await?;
        }
        Ok(registries)
    }

    /// Starts the registry of one worker and waits until it is listening.
    pub async fn add(&mut self, layout: &Layout, n: u8) -> Result<(), Error> {
        let config = layout.daemon_dir(n).join("registry.yml");
        let storage = layout.dir.join("registry");
        let text = format!(
            "version: 0.1\nlog: {{level: info}}\nstorage: {{filesystem: {{rootdirectory: {}}}}}\nhttp: {{addr: \"{ADDRESS}\"}}\n",
            storage.display()
        );
        std::fs::write(&config, text).map_err(Error::io("write", &config))?;
        let path = layout.log_path(&format!("r{n}"));
        let log = File::create(&path).map_err(Error::io("write", &path))?;
        let mut command = daemons::command_in_namespace(layout, n, "docker-registry");
        command.arg("serve").arg(&config).stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        let started = command.process_group(0).kill_on_drop(true).spawn();
        let mut child = started.map_err(Error::io("start", Path::new("docker-registry")))?;
        let deadline = Instant::now() + READY_TIMEOUT;
        while !std::fs::read_to_string(&path).unwrap_or_default().contains(READY_MESSAGE) {
            let ended = child.try_wait().ok().flatten();
            if ended.is_some() || Instant::now() >= deadline {
                return Err(Error::failed(format!("docker-registry r{n} did not start; see {}", path.display())));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.running.insert(n, child);
        Ok(())
    }

    /// Kills all registries.
    pub async fn kill(&mut self) -> Result<(), Error> {
        for (_, mut child) in std::mem::take(&mut self.running) {
            child.kill().await.map_err(Error::io("kill", Path::new("docker-registry")))?;
        }
        Ok(())
    }
}

/// Returns the reference of an image in the registries.
pub fn image(name_and_tag: &str) -> String {
    format!("{ADDRESS}/{name_and_tag}")
}

/// Builds an image of echo and `ballast` random bytes, which do not compress, pushes it, and removes it from the
/// daemon.
pub async fn publish(client: &Docker, repository: &str, tag: &str, ballast: usize) -> Result<String, Error> {
    let repository = image(repository);
    let reference = format!("{repository}:{tag}");
    let mut noise = vec![0; ballast];
    rand::fill(&mut noise[..]);
    let dockerfile = format!("FROM {}\nCOPY ballast /ballast\n", echo::image());
    let files = [("Dockerfile", 0o644, dockerfile.as_bytes()), ("ballast", 0o644, &noise[..])];
    let context = echo::pack(&files).map_err(Error::io("pack", Path::new("ballast")))?;
    echo::build(client, &reference, context).await?;
    let options = query::PushImageOptionsBuilder::default().tag(tag).build();
    let mut steps = client.push_image(&repository, Some(options), None);
    while let Some(step) = steps.next().await {
        step.map_err(Error::docker("push an image"))?;
    }
    let forgotten = client.remove_image(&reference, None::<query::RemoveImageOptions>, None).await;
    forgotten.map_err(Error::docker("remove an image"))?;
    Ok(reference)
}
