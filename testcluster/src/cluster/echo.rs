//! The example service `echo`: its spec for each runtime, and its image.
//!
//! The image of echo, built from the existing static binary; nothing is pulled. Clusters share the images of their
//! Docker daemon:
//!
//! | name | meaning |
//! | --- | --- |
//! | `goat-echo:FINGERPRINT` | the image of this binary; checkouts with different binaries have different images |
//! | `goat-echo:FINGERPRINT-sN` | in use by the cluster with the subnet 127.N.0.0/24 |
//! | `goat-echo:1` | the image of the most recently started cluster, for manual use |
//!
//! A cluster that ends removes its own name, then the first name if no cluster uses the image any more, and the last
//! name if no cluster is left. Names are removed without force, so an image with existing containers stays.
//! Only one cluster changes the names at a time.

use std::collections::HashMap;
use std::hash::Hasher;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

use bollard::{Docker, query_parameters as query};
use bytes::Bytes;
use futures::StreamExt;
use goat_proto::v1;

use crate::Error;
use crate::cluster::Options;
use crate::cluster::layout::{Layout, Member, RuntimeKind};
use crate::cluster::runtime::docker_of;
use crate::cluster::subnet::reserve_name;
use crate::patience::Patience;

pub const SERVICE: &str = "echo";
/// The port on each worker's address and inside containers.
pub const PORT: u16 = 8080;

const REPOSITORY: &str = "goat-echo";
const LATEST_IMAGE: &str = "goat-echo:1";
/// Image label with the fingerprint of the binary.
const LABEL: &str = "io.goat.testcluster.echo";
const HOW_TO_BUILD: &str = "run testcluster/run once, which builds it";
/// The holder of the lock may have to build the image.
const LOCK_TIMEOUT: Duration = Duration::from_secs(60);
const LOCK_INTERVAL: Duration = Duration::from_millis(20);

/// Returns the spec of an echo service without a published port, so that a node can run any number of replicas.
pub fn spec(name: &str, runtime: RuntimeKind, replicas: u32, program: &Path) -> v1::ServiceSpec {
    let (image, command) = match runtime {
        RuntimeKind::Docker => (image().to_owned(), Vec::new()),
        RuntimeKind::Process => (String::new(), vec![program.display().to_string()]),
    };
    v1::ServiceSpec {
        name: name.to_owned(),
        driver: runtime.as_str().to_owned(),
        image,
        command,
        replicas,
        stop_grace_ms: Some(2_000),
        ..Default::default()
    }
}

/// Returns [`spec`] with a port on the worker's address.
pub fn spec_with_port(name: &str, runtime: RuntimeKind, replicas: u32, program: &Path) -> v1::ServiceSpec {
    v1::ServiceSpec { ports: vec![port()], ..spec(name, runtime, replicas, program) }
}

/// Returns a tar archive of files with their modes, used as the build context of an image.
pub fn pack(files: &[(&str, u32, &[u8])]) -> std::io::Result<Vec<u8>> {
    let mut tar = tar::Builder::new(Vec::new());
    for (name, mode, bytes) in files {
        let mut header = tar::Header::new_gnu();
        header.set_size(bytes.len() as u64);
        header.set_mode(*mode);
        tar.append_data(&mut header, name, *bytes)?;
    }
    tar.into_inner()
}

/// Returns the reference of the image. It stays the same while this program runs, even if the binary is rebuilt.
pub fn image() -> &'static str {
    static IMAGE: OnceLock<String> = OnceLock::new();
    IMAGE.get_or_init(|| {
        let binary = Options::binaries().ok().and_then(|binaries| static_binary(&binaries));
        let bytes = binary.and_then(|binary| std::fs::read(binary).ok());
        bytes.map_or_else(|| LATEST_IMAGE.to_owned(), |bytes| reference(&fingerprint(&bytes)))
    })
}

fn reference(tag: &str) -> String {
    format!("{REPOSITORY}:{tag}")
}

/// The name that marks the image as used by the cluster.
fn name_in_use(layout: &Layout) -> String {
    format!("{}{}", image(), subnet_suffix(layout.subnet))
}

fn subnet_suffix(subnet: u8) -> String {
    format!("-s{subnet}")
}

/// Finds the static binary that testcluster/run builds, relative to the directory of the other binaries (target/debug).
pub fn static_binary(binaries: &Path) -> Option<PathBuf> {
    let targets = std::fs::read_dir(binaries.parent()?.join("static")).ok()?;
    let profile = binaries.file_name()?;
    targets.filter_map(|entry| Some(entry.ok()?.path().join(profile).join("echo"))).find(|path| path.is_file())
}

/// Makes the image available on the daemon that all workers of the cluster use, until [`release_image`].
pub async fn provide_image(layout: &Layout, binaries: &Path) -> Result<(), Error> {
    if !is_shared(layout) {
        return Ok(());
    }
    let client = docker_of(layout, Member::Worker(1))?;
    let _lock = lock_names().await?;
    ensure_image_at(&client, binaries).await?;
    for name in [name_in_use(layout), LATEST_IMAGE.to_owned()] {
        tag(&client, image(), &name).await?;
    }
    Ok(())
}

/// Waits until no other cluster changes the names. One that ends would otherwise remove those that it has just seen unused.
async fn lock_names() -> Result<UnixListener, Error> {
    let locked = Patience::new(LOCK_TIMEOUT, LOCK_INTERVAL).retry(async || reserve_name("echo").ok_or(())).await;
    locked.map_err(|()| {
        Error::failed(format!(
            "another test cluster has been changing the image of echo for {} s; check that Docker responds",
            LOCK_TIMEOUT.as_secs()
        ))
    })
}

/// Whether the workers share a daemon with other users.
fn is_shared(layout: &Layout) -> bool {
    layout.runtime == RuntimeKind::Docker && !layout.has_daemons
}

/// Removes the names that no cluster uses after this one has ended.
pub async fn release_image(layout: &Layout) -> Result<(), Error> {
    if !is_shared(layout) {
        return Ok(());
    }
    let client = docker_of(layout, Member::Worker(1))?;
    let _lock = lock_names().await?;
    let own = list_names(&client).await?;
    for name in own.iter().filter(|name| name.ends_with(&subnet_suffix(layout.subnet))) {
        remove(&client, name).await?;
    }
    let names = list_names(&client).await?;
    for name in unused_names(&names) {
        remove(&client, name).await?;
    }
    Ok(())
}

/// Returns the names that no cluster uses.
fn unused_names(names: &[String]) -> Vec<&String> {
    let user = |name: &str| name.rsplit_once("-s").is_some_and(|(_, subnet)| subnet.parse::<u8>().is_ok());
    let is_used = |name: &str| match name {
        LATEST_IMAGE => names.iter().any(|other| user(other)),
        _ => names.iter().any(|other| user(other) && other.starts_with(&format!("{name}-s"))),
    };
    names.iter().filter(|name| !user(name) && !is_used(name)).collect()
}

/// Returns all names of images that this program built, from any binary.
async fn list_names(client: &Docker) -> Result<Vec<String>, Error> {
    let filters = HashMap::from([("label", vec![LABEL.to_owned()])]);
    let options = query::ListImagesOptionsBuilder::default().filters(&filters).build();
    let images = client.list_images(Some(options)).await.map_err(Error::docker("list images"))?;
    let names = images.into_iter().flat_map(|image| image.repo_tags);
    Ok(names.filter(|name| name.starts_with(&reference(""))).collect())
}

async fn tag(client: &Docker, image: &str, name: &str) -> Result<(), Error> {
    let (repository, tag) = name.split_once(':').expect("names of images here have a tag");
    let options = query::TagImageOptionsBuilder::default().repo(repository).tag(tag).build();
    client.tag_image(image, Some(options)).await.map_err(Error::docker("tag the image of echo"))
}

/// Removes a name, and the image if it was the last name. An image that containers still use stays.
async fn remove(client: &Docker, name: &str) -> Result<(), Error> {
    match client.remove_image(name, None::<query::RemoveImageOptions>, None).await {
        Ok(_) | Err(bollard::errors::Error::DockerResponseServerError { status_code: 404 | 409, .. }) => Ok(()),
        Err(error) => Err(Error::docker("remove the image of echo")(error)),
    }
}

/// Builds the image on a daemon if it does not exist there.
pub async fn ensure_image_at(client: &Docker, binaries: &Path) -> Result<(), Error> {
    match client.inspect_image(image(), None::<query::InspectImageOptions>).await {
        Ok(_) => return Ok(()),
        Err(bollard::errors::Error::DockerResponseServerError { status_code: 404, .. }) => {}
        Err(error) => return Err(Error::docker("look for the image of echo")(error)),
    }
    let Some(binary) = static_binary(binaries) else {
        return Err(Error::failed(format!(
            "the image {} requires a static echo binary; {HOW_TO_BUILD}, or use --runtime process",
            image()
        )));
    };
    let bytes = std::fs::read(&binary).map_err(Error::io("read", &binary))?;
    let fingerprint = fingerprint(&bytes);
    let dockerfile = format!("FROM scratch\nLABEL {LABEL}={fingerprint}\nCOPY echo /echo\nENTRYPOINT [\"/echo\"]\n");
    let files = [("Dockerfile", 0o644, dockerfile.as_bytes()), ("echo", 0o755, &bytes[..])];
    build(client, image(), pack(&files).map_err(Error::io("pack", &binary))?).await
}

/// Builds an image from a context created by [`pack`].
pub async fn build(client: &Docker, reference: &str, context: Vec<u8>) -> Result<(), Error> {
    let options = query::BuildImageOptionsBuilder::default().t(reference).rm(true).forcerm(true).build();
    let mut progress = client.build_image(options, None, Some(bollard::body_full(Bytes::from(context))));
    while let Some(step) = progress.next().await {
        let step = step.map_err(Error::docker("build an image"))?;
        if let Some(problem) = step.error_detail.and_then(|detail| detail.message) {
            return Err(Error::failed(format!("docker cannot build the image {reference}: {problem}")));
        }
    }
    Ok(())
}

/// Returns a hash of the binary.
fn fingerprint(binary: &[u8]) -> String {
    let mut hasher = std::hash::DefaultHasher::new();
    hasher.write(binary);
    format!("{:016x}", hasher.finish())
}

/// Returns echo's port, published on the worker's address.
pub fn port() -> v1::Port {
    v1::Port { host_port: PORT.into(), container_port: PORT.into(), protocol: "tcp".into(), ..v1::Port::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_is_kept_while_a_cluster_uses_it() {
        let names = |names: &[&str]| names.iter().map(|name| reference(name)).collect::<Vec<_>>();
        let kept = names(&["aa", "aa-s20", "bb", "1"]);
        assert_eq!(unused_names(&kept), [&reference("bb")]);
        let last = names(&["aa", "1"]);
        assert_eq!(unused_names(&last), [&reference("aa"), &reference("1")]);
        let two = names(&["aa", "aa-s20", "bb", "bb-s21", "1"]);
        assert!(unused_names(&two).is_empty());
    }
}
