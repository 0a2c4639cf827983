//! Secrets and configs: small files that services get in memory. Their content is encrypted before it is replicated.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::Secret;
use super::image::ImageReference;
use crate::codec::is_default;
use crate::named_enum;

/// Largest content, as in Docker.
pub const MAX_FILE_BYTES: usize = 500 << 10;
/// Maximum size of an archive without its compression.
pub const MAX_UNPACKED_BYTES: usize = 8 << 20;
/// Maximum size of all files together. Each manager keeps them in memory.
pub const MAX_FILES_BYTES: u64 = 64 << 20;
/// Maximum number of files. Their names and labels fit into one message.
pub const MAX_FILES: usize = 1_000;
/// Maximum size of a file's labels.
pub const MAX_FILE_LABELS_BYTES: usize = 4 << 10;
/// The file in which a volume lists the files of archives that it has received.
pub const SENT_FILES_LIST: &str = ".goat-files";
/// The directory of a volume with the versions that a merge has set aside.
pub const KEPT_FILES_DIR: &str = ".goat-kept";
/// The archive in a volume with all that an open merge has replaced.
pub const UNDO_FILE: &str = ".goat-undo";
/// The gzip comment of an archive whose changed owners and modes are meant for the files that a volume has.
pub const ARCHIVE_WITH_MODES: &str = "modes";
/// The same, if the user has changed the directory's owner or mode. It is applied even if the volume has no record of the earlier one.
pub const ARCHIVE_WITH_OWNERS: &str = "owners";
/// The gzip comment of an archive for a volume whose owner the sender does not know. Its owners are only those of a checkout.
pub const ARCHIVE_OF_CHECKOUT: &str = "checkout";
/// The gzip comment of an archive whose files are only meant for a new volume.
pub const ARCHIVE_OF_FIRST_FILL: &str = "first";
/// The label of a service that returns after a failed rename: its heirs, with commas between them. Nodes take back their files.
pub const RETURN_LABEL: &str = "goat.returned-from";
const MAX_NAME_BYTES: usize = 64;

/// Whether a directory's new mode is one that git gives to all, and only takes a right to write away.
pub const fn is_narrowed_by_checkout(before: u32, mode: u32) -> bool {
    matches!(mode, 0o755 | 0o775) && before & 0o022 & !mode != 0 && mode & !before == 0
}

named_enum! {
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
    #[serde(rename_all = "kebab-case")]
    pub enum FileKind {
        /// Managers give the content only to nodes that run a task with it.
        #[default]
        Secret = "secret",
        /// Users can read the content, too.
        Config = "config",
        /// A login, named after its registry or repository. Nodes get it to pull the image of a task. It can be replaced.
        Registry = "registry login",
        /// A private key for the [certificates](super::certificate) of routes, or the webhook's URL. No user and no task gets it.
        TlsKey = "TLS key",
    }
}

impl fmt::Display for FileKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// A secret or config. It never changes; a new content needs another name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredFile {
    pub kind: FileKind,
    /// Unique among the files of its kind.
    pub name: String,
    pub labels: BTreeMap<String, String>,
    pub created_at_ms: u64,
    /// Size of the content.
    pub size_bytes: u64,
    /// The encrypted content, in base64.
    pub sealed: Secret,
    /// The generation of the data key that has encrypted the content.
    #[serde(default, skip_serializing_if = "is_default")]
    pub key_generation: u32,
}

impl StoredFile {
    /// Names the encrypted content, so that it cannot stand for another one.
    pub fn sealing_context(&self) -> String {
        format!("{} {}", self.kind, self.name)
    }
}

/// The data keys, which encrypt the contents of files.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRing {
    /// The key for new contents.
    pub key: Secret,
    /// The number of rotations so far.
    #[serde(default, skip_serializing_if = "is_default")]
    pub generation: u32,
    /// Earlier keys that files still need, with their generations.
    #[serde(default, skip_serializing_if = "is_default")]
    pub previous: Vec<(u32, Secret)>,
    /// Whether the keys are encrypted with an unlock key, which is stored nowhere in the cluster.
    #[serde(default, skip_serializing_if = "is_default")]
    pub autolock: bool,
}

impl KeyRing {
    /// Names a data key that the unlock key encrypts.
    pub fn sealing_context(generation: u32) -> String {
        format!("data key {generation}")
    }

    /// Returns the key of a generation.
    pub fn get(&self, generation: u32) -> Option<&Secret> {
        let previous = || self.previous.iter().find(|(other, _)| *other == generation).map(|(_, key)| key);
        (generation == self.generation).then_some(&self.key).or_else(previous)
    }
}

/// A change of secrets and configs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FileChange {
    /// Sets the first data key. Refused if there is one.
    SetKey {
        key: Secret,
    },
    Create {
        file: Box<StoredFile>,
    },
    Remove {
        kind: FileKind,
        name: String,
        /// Removes the file although an earlier revision uses it.
        force: bool,
    },
    /// Replaces the key ring with one of the next generation.
    RotateKey {
        keys: KeyRing,
    },
    /// Replaces the content of a file that has an earlier key with the same content under the current key.
    Reencrypt {
        file: Box<StoredFile>,
    },
    SetLabels {
        kind: FileKind,
        name: String,
        labels: BTreeMap<String, String>,
    },
}

/// A secret or config that the tasks of a service get as a file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceFile {
    pub kind: FileKind,
    pub name: String,
    /// Absolute path in the container.
    pub target: String,
    pub user_id: u32,
    pub group_id: u32,
    /// Permission bits.
    pub mode: u32,
    /// Whether `target` is the name of an environment variable instead of a path.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_variable: bool,
    /// Whether nodes replace the [placeholders](super::template) in the content.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_template: bool,
    /// Whether the content is a directory, as a tar archive with gzip. If a volume is mounted at `target`, the files are copied
    /// into it. Otherwise they are mounted.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_archive: bool,
}

/// Whether the text can be the name of a secret or config.
pub fn is_file_name(name: &str) -> bool {
    let inner = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    (1..=MAX_NAME_BYTES).contains(&name.len())
        && name.chars().all(inner)
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
}

/// Returns the names of the logins that apply to an image: that of its repository, and else that of its registry.
pub fn login_names(image: &str) -> [String; 2] {
    let image = ImageReference::split(image);
    let repository = match image.host() {
        Some(_) => image.name.to_owned(),
        None => format!("{}/{}", image.registry(), image.name),
    };
    [repository, image.registry().to_owned()]
}

/// Whether the text is of the form `HOST[:PORT][/REPOSITORY]`.
pub fn is_login_name(name: &str) -> bool {
    name.len() <= 255 && name.split([':', '/']).all(is_file_name)
}
