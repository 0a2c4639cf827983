//! Sends an image to one node, and waits until others have copied it from there. A node keeps the chunks that it has
//! received, so a repeated push goes on where the last one ended.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use futures::stream;
use goat_proto::images::Hash;
use goat_proto::v1::{AddImageRequest, OfferImageRequest, PlanPushRequest, PushedImage, UploadChunksRequest};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use prost::Message;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio_stream::wrappers::ReceiverStream;

use super::docker::LocalImage;
use super::{SHORT_DIGEST, chunks, list};
use crate::client::{Client, ImagesClient, NodeOperationsClient, UPLOAD_PART_BYTES, new_request_id};
use crate::exit::{Exit, Failure, print_stderr};
use crate::output::format_bytes;
use crate::terminal::printable_line;
use crate::wait::Polling;

/// Each node gets two of them.
const ATTEMPTS: usize = 6;
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The time for the copies is this, plus that of the image at [`SLOWEST_BYTES_PER_SECOND`].
const COPY_TIME: Duration = Duration::from_secs(120);
const SLOWEST_BYTES_PER_SECOND: u64 = 500_000;

#[derive(Debug)]
pub struct Pushed {
    pub image: PushedImage,
    pub sent_bytes: u64,
}

impl fmt::Display for Pushed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let PushedImage { digest, size_bytes, nodes, .. } = &self.image;
        let (sent, size) = (format_bytes(self.sent_bytes), format_bytes(*size_bytes));
        write!(f, "{digest:.SHORT_DIGEST$}, sent {sent} of {size}, on {}", nodes.join(", "))
    }
}

/// Returns the nodes that can receive an image, the best first.
pub async fn plan(client: &Client, name: &str, architecture: &str) -> Result<Vec<String>, Failure> {
    let request = PlanPushRequest { name: name.into(), architecture: architecture.into() };
    Ok(client.unary(request, ImagesClient::plan_push).await?.nodes)
}

/// Pushes an image of the user's Docker. One without a tag stays as long as a revision has it.
pub async fn push(client: &Client, name: &str, mut local: LocalImage, is_tagged: bool) -> Result<Pushed, Failure> {
    match &*local.os {
        "linux" => {}
        // WebAssembly runs on any processor.
        "wasi" | "wasip1" => local.architecture.clear(),
        other => {
            return Err(Failure::failed(format!("the image {name} is for {other}; build it with --platform linux")));
        }
    }
    plan(client, name, &local.architecture).await?;
    let mut upload = Upload { client, name, local: &local, sent_bytes: 0 };
    let held =
        list(client).await?.images.into_iter().find(|image| image.source_id == local.id && !image.nodes.is_empty());
    let (digest, size_bytes) = match held {
        Some(image) => (image.digest, image.size_bytes),
        None => upload.run().await?,
    };
    let request = AddImageRequest {
        request_id: new_request_id(),
        digest: digest.clone(),
        name: name.into(),
        is_tagged,
        source_id: local.id.clone(),
        architecture: local.architecture.clone(),
        size_bytes,
    };
    client.unary(request, ImagesClient::add_image).await?;
    Ok(Pushed { image: wait_for_copies(client, name, &digest, size_bytes).await?, sent_bytes: upload.sent_bytes })
}

/// Returns a bar that only a terminal shows.
fn bar(name: &str, step: &str, length: u64, template: &str) -> ProgressBar {
    let style =
        ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar()).progress_chars("=> ");
    let message = format!("{}: {step}", printable_line(name));
    ProgressBar::new(length).with_style(style).with_message(message).with_finish(ProgressFinish::AndClear)
}

struct Upload<'a> {
    client: &'a Client,
    name: &'a str,
    local: &'a LocalImage,
    sent_bytes: u64,
}

impl Upload<'_> {
    fn bar(&self, step: &str) -> ProgressBar {
        bar(self.name, step, self.local.size, "{msg} [{bar:30}] {bytes}/{total_bytes}")
    }

    fn unreadable(&self, error: impl fmt::Display) -> Failure {
        Failure::failed(format!("the image {} cannot be read: {error}", self.name))
    }

    /// Returns the digest and the size.
    async fn run(&mut self) -> Result<(String, u64), Failure> {
        let (id, bar) = (self.local.id.clone(), self.bar("reading"));
        let scanned = spawn_blocking(move || chunks::scan(&id, &bar, |_, _| Ok(()))).await;
        let manifest = scanned.map_err(|panic| self.unreadable(panic))?.map_err(|error| self.unreadable(error))?;
        let (bytes, size_bytes) = (manifest.encode_to_vec(), manifest.files.iter().map(|file| file.size_bytes).sum());
        let mut attempt = 0;
        loop {
            // This also finds a manager that answers.
            let nodes = plan(self.client, self.name, &self.local.architecture).await?;
            let node = nodes.iter().cycle().nth(attempt / 2).map_or("", String::as_str);
            attempt += 1;
            match self.send_to(node, &bytes).await {
                Ok(()) => return Ok((Hash::of(&bytes).to_string(), size_bytes)),
                Err(failure) if attempt < ATTEMPTS => {
                    print_stderr(&format!("note: {node}: {}; trying again", failure.message))
                }
                Err(failure) => return Err(failure.with_hint("repeat the command; what has arrived is not sent again")),
            }
        }
    }

    /// Returns the chunks that a node lacks.
    async fn offer(&mut self, node: &str, manifest: &[u8]) -> Result<BTreeSet<Hash>, Failure> {
        let first = OfferImageRequest { node: node.into(), ..Default::default() };
        let parts = stream::iter(Vec::from_iter(manifest.chunks(UPLOAD_PART_BYTES).map(Bytes::copy_from_slice)));
        let answer = self.client.upload(first, parts, NodeOperationsClient::offer_image).await?;
        let missing: Vec<u8> = answer.into_iter().flat_map(|part| part.hashes).collect();
        self.sent_bytes += manifest.len() as u64;
        Ok(Hash::split(&missing).collect())
    }

    async fn send_to(&mut self, node: &str, manifest: &[u8]) -> Result<(), Failure> {
        let missing = self.offer(node, manifest).await?;
        if missing.is_empty() {
            return Ok(());
        }
        let (writer, packed) = mpsc::channel(1);
        let (id, bar, mut sent) = (self.local.id.clone(), self.bar(&format!("sending to {node}")), 0);
        let reading = spawn_blocking(move || (chunks::send(&id, missing, &bar, writer, &mut sent), sent));
        let first = UploadChunksRequest { node: node.into(), ..Default::default() };
        let uploaded =
            self.client.upload(first, ReceiverStream::new(packed), NodeOperationsClient::upload_chunks).await;
        let (read, sent) = reading.await.map_err(|panic| self.unreadable(panic))?;
        self.sent_bytes += sent;
        uploaded.and_then(|_| read.map_err(|error| self.unreadable(error)))?;
        match self.offer(node, manifest).await?.len() {
            0 => Ok(()),
            count => Err(Failure::failed(format!("{count} parts of the image {} have not arrived", self.name))),
        }
    }
}

async fn wait_for_copies(client: &Client, name: &str, digest: &str, size_bytes: u64) -> Result<PushedImage, Failure> {
    let polling = Polling::new(COPY_TIME + Duration::from_secs(size_bytes / SLOWEST_BYTES_PER_SECOND), POLL_INTERVAL);
    let bar = bar(name, "copying", 1, "{msg} [{bar:30}] {pos}/{len} nodes");
    client.expect_interruptions();
    loop {
        let listed = list(client).await?;
        let image = listed.images.into_iter().find(|image| image.digest == digest);
        let image = image.ok_or_else(|| Failure::failed(format!("the image {name} was removed during its push")))?;
        let (copies, wanted) = (image.nodes.len() as u64, u64::from(listed.wanted_copies.max(1)));
        if copies >= wanted {
            return Ok(image);
        }
        if polling.has_timed_out() {
            let message = format!(
                "the image {name} is on {copies} of {wanted} nodes, and not on {}",
                image.copying_nodes.join(", ")
            );
            let hint =
                "the nodes go on copying it; check their free disk space, and that their agents reach each other";
            return Err(Failure::new(Exit::TimedOut, message).with_hint(hint));
        }
        bar.set_length(wanted);
        bar.set_position(copies);
        polling.pause().await;
    }
}
