//! Pushed images on this node: receives them from clients, copies those that it must keep or run from other nodes, and deletes the
//! rest after a while. Nothing is deleted without a leader's word.

mod peers;
mod store;
mod tags;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use goat_core::model::pushed_image::UNUSED_FOR_MS;
use goat_proto::images::{Hash, MAX_MANIFEST_BYTES, MAX_PACKED_BYTES};
use goat_proto::v1::images_client::ImagesClient;
use goat_proto::v1::{FindImageRequest, ImageFile, ImageManifest};
use goat_system::backoff::Backoff;
use goat_tls::Connector;
use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, BufReader};
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;
use tonic::service::Routes;
use tracing::{info, warn};

use crate::manager_connector::{CurrentSession, ManagerConnector};
use store::Store;

/// Images that are copied at the same time. An agent accepts four connections from another.
const MAX_COPIES: usize = 3;
const FIND_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY: Backoff = Backoff::new(200, 30_000);
const COLLECT_INTERVAL: Duration = Duration::from_secs(600);
const TAR_BLOCK_BYTES: usize = 512;

/// The images of this node. The default stores none. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct Images(Option<Arc<Shared>>);

#[derive(Debug)]
struct Shared {
    store: Arc<Store>,
    managers: ManagerConnector,
    session: watch::Receiver<Option<CurrentSession>>,
    peers: Connector,
    /// The images that the leader wants this node to have; `None` until it has said so.
    kept: watch::Sender<Option<BTreeSet<Hash>>>,
    /// Held while an image is copied.
    locks: Mutex<BTreeMap<Hash, Weak<tokio::sync::Mutex<()>>>>,
    copies: Semaphore,
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await.unwrap_or_else(|panic| Err(io::Error::other(panic.to_string())))
}

impl Images {
    /// Blocks. `root` is the data directory.
    pub fn open(
        root: &Path,
        managers: ManagerConnector,
        session: watch::Receiver<Option<CurrentSession>>,
        peers: Connector,
    ) -> Self {
        let (store, copies) = (Arc::new(Store::open(root)), Semaphore::new(MAX_COPIES));
        let (kept, locks) = Default::default();
        Self(Some(Arc::new(Shared { store, managers, session, peers, kept, locks, copies })))
    }

    fn shared(&self) -> io::Result<&Shared> {
        self.0.as_deref().ok_or_else(|| io::Error::other("this agent stores no images"))
    }

    /// Returns the service from which other agents copy.
    pub fn routes(&self) -> Routes {
        self.0.as_ref().map(|shared| peers::routes(shared.store.clone())).unwrap_or_default()
    }

    /// Returns the complete images; `None` if this agent stores none.
    pub fn held(&self) -> Option<watch::Receiver<BTreeSet<Hash>>> {
        Some(self.0.as_ref()?.store.held.subscribe())
    }

    pub fn set_kept(&self, digests: &[String]) {
        if let Some(shared) = &self.0 {
            shared.kept.send_replace(Some(digests.iter().filter_map(|digest| Hash::parse(digest)).collect()));
        }
    }

    /// Reads a client's manifest. Returns the hashes of the missing chunks.
    pub async fn offer(&self, input: impl AsyncRead + Unpin) -> io::Result<Vec<u8>> {
        let (store, mut manifest) = (self.shared()?.store.clone(), Vec::new());
        input.take(MAX_MANIFEST_BYTES as u64 + 1).read_to_end(&mut manifest).await?;
        blocking(move || store.offer(&manifest).map(Hash::concat)).await
    }

    /// Stores a client's chunks until its input ends.
    pub async fn upload(&self, input: impl AsyncRead + Unpin) -> io::Result<()> {
        let mut input = BufReader::new(input);
        while !input.fill_buf().await?.is_empty() {
            let length = input.read_u32().await? as usize;
            if length > MAX_PACKED_BYTES {
                return Err(io::Error::other(format!(
                    "a chunk of {length} bytes is over the limit of {MAX_PACKED_BYTES}"
                )));
            }
            let (store, mut packed) = (self.shared()?.store.clone(), vec![0; length]);
            input.read_exact(&mut packed).await?;
            blocking(move || store.put(&packed)).await?;
        }
        Ok(())
    }

    /// Returns an image as an archive for `docker load`, after it was copied to this node if necessary.
    pub async fn archive(&self, digest: Hash) -> io::Result<BoxStream<'static, io::Result<Bytes>>> {
        let shared = self.shared()?;
        shared.fetch(digest).await?;
        let store = shared.store.clone();
        let manifest = blocking(move || {
            let manifest = ImageManifest::parse(&store.manifest(digest)?)?;
            tags::check(&manifest, |hash| Ok(store.chunk(hash)?.1)).map(|()| manifest)
        });
        let manifest = manifest.await?;
        let store = shared.store.clone();
        let files = stream::iter(manifest.files).flat_map(move |file| archived_file(store.clone(), &file));
        Ok(files.chain(stream::iter([Ok(vec![0; 2 * TAR_BLOCK_BYTES])])).map_ok(Bytes::from).boxed())
    }

    /// Copies and deletes images as the leader says. Never returns.
    pub async fn run(self) {
        match &self.0 {
            Some(shared) => _ = tokio::join!(shared.copy_kept(), shared.collect_others()),
            None => std::future::pending().await,
        }
    }
}

fn archived_file(store: Arc<Store>, file: &ImageFile) -> BoxStream<'static, io::Result<Vec<u8>>> {
    let header = || {
        let mut header = tar::Header::new_ustar();
        header.set_path(&file.path)?;
        header.set_size(file.size_bytes);
        header.set_mode(0o644);
        header.set_entry_type(if file.link.is_empty() { tar::EntryType::Regular } else { tar::EntryType::Symlink });
        header.set_link_name_literal(&file.link)?;
        header.set_cksum();
        Ok(header.as_bytes().to_vec())
    };
    let content = stream::iter(Hash::split(&file.chunks).collect::<Vec<_>>()).then(move |hash| {
        let store = store.clone();
        blocking(move || Ok(store.chunk(hash)?.1))
    });
    let padding = vec![0; (file.size_bytes.wrapping_neg() % TAR_BLOCK_BYTES as u64) as usize];
    stream::iter([header()]).chain(content).chain(stream::iter([Ok(padding)])).boxed()
}

impl Shared {
    fn has(&self, digest: Hash) -> bool {
        self.store.held.borrow().contains(&digest)
    }

    fn lock_of(&self, digest: Hash) -> Arc<tokio::sync::Mutex<()>> {
        let mut locks = self.locks.lock();
        locks.retain(|_, lock| lock.strong_count() > 0);
        let lock = locks.get(&digest).and_then(Weak::upgrade).unwrap_or_default();
        locks.insert(digest, Arc::downgrade(&lock));
        lock
    }

    async fn find_holders(&self, digest: Hash) -> io::Result<Vec<String>> {
        let ask = async {
            let session = self.session.clone().wait_for(Option::is_some).await.ok().and_then(|session| session.clone());
            let channel = self.managers.open(&session.ok_or("the agent is stopping")?.manager).await?;
            let reply = ImagesClient::new(channel).find_image(FindImageRequest { digest: digest.to_string() }).await;
            reply.map(|reply| reply.into_inner().addresses).map_err(|status| status.message().to_owned())
        };
        let answer = tokio::time::timeout(FIND_TIMEOUT, ask).await;
        answer.unwrap_or_else(|_| Err("no manager has answered in time".into())).map_err(io::Error::other)
    }

    /// Makes sure that the store has an image. Goes on for as long as any holder delivers chunks.
    async fn fetch(&self, digest: Hash) -> io::Result<()> {
        let lock = self.lock_of(digest);
        let _lock = lock.lock().await;
        if self.has(digest) {
            return Ok(());
        }
        let _turn = self.copies.acquire().await;
        loop {
            let (mut problems, mut arrived) = (Vec::new(), 0);
            for address in self.find_holders(digest).await? {
                match peers::copy(&self.store, &self.peers, &address, digest, &mut arrived).await {
                    Ok(()) => {
                        info!(%digest, address, chunks = arrived, "copied a pushed image");
                        return Ok(());
                    }
                    Err(error) if error.kind() == ErrorKind::StorageFull => return Err(error),
                    Err(error) => problems.push(format!("{address}: {error}")),
                }
            }
            if problems.is_empty() {
                return Err(io::Error::other("no node has the image; push it again, or repeat `goatctl apply`"));
            }
            if arrived == 0 {
                return Err(io::Error::other(format!("no node delivers the image ({})", problems.join("; "))));
            }
        }
    }

    async fn copy_kept(&self) {
        let (mut kept, mut held, mut retry) = (self.kept.subscribe(), self.store.held.subscribe(), RETRY);
        loop {
            let missing = &kept.borrow_and_update().clone().unwrap_or_default() - &held.borrow_and_update();
            let mut has_failed = false;
            for digest in missing {
                if let Err(error) = self.fetch(digest).await {
                    warn!(%digest, %error, "a pushed image could not be copied yet");
                    has_failed = true;
                }
            }
            if !has_failed {
                retry = RETRY;
            }
            tokio::select! {
                _ = kept.changed() => {}
                _ = held.changed() => {}
                () = retry.wait(), if has_failed => {}
            }
        }
    }

    async fn collect_others(&self) {
        let mut unwanted_since: BTreeMap<Hash, Instant> = BTreeMap::new();
        loop {
            tokio::time::sleep(COLLECT_INTERVAL).await;
            // Without a session, the other copies may be gone.
            let kept = self.kept.borrow().clone().filter(|_| self.session.borrow().is_some());
            let unwanted = kept.map(|kept| &*self.store.held.borrow() - &kept).unwrap_or_default();
            let since = |digest| (digest, unwanted_since.get(&digest).copied().unwrap_or_else(Instant::now));
            unwanted_since = unwanted.into_iter().map(since).collect();
            let is_due = |(_, since): &(&Hash, &Instant)| since.elapsed() >= Duration::from_millis(UNUSED_FOR_MS);
            let due: Vec<Hash> = unwanted_since.iter().filter(is_due).map(|(digest, _)| *digest).collect();
            let store = self.store.clone();
            let collect = blocking(move || {
                due.iter().try_for_each(|digest| store.remove(*digest))?;
                if due.is_empty() { store.remove_abandoned() } else { store.collect() }
            });
            if let Err(error) = collect.await {
                warn!(%error, "unused pushed images could not be deleted");
            }
        }
    }
}
