//! Refuses an archive that names tags. Docker would move them to its image, and so replace the images of other services on this node.
//! goatctl saves an image by its id, which names none.

use std::io::{self, ErrorKind};
use std::path::Path;

use goat_proto::images::Hash;
use goat_proto::v1::{ImageFile, ImageManifest};
use serde_json::Value;

/// The files in which Docker's and OCI's layouts have tags.
const LISTS: [&str; 3] = ["manifest.json", "index.json", "repositories"];
/// Docker ignores the case of the first.
const TAG_KEYS: [&str; 3] = ["repotags", "io.containerd.image.name", "org.opencontainers.image.ref.name"];
const MAX_LIST_CHUNKS: usize = 4;

/// `read` returns the content of a chunk.
pub(super) fn check(manifest: &ImageManifest, read: impl Fn(Hash) -> io::Result<Vec<u8>>) -> io::Result<()> {
    for file in &manifest.files {
        // A link to a directory makes any path a name of the top level.
        let name = Path::new(&file.path).file_name().unwrap_or_default();
        if LISTS.iter().any(|list| name == *list) && !is_without_tags(file, name == "repositories", &read)? {
            let problem = format!("{:.80} of the image may name tags; push it with `goatctl image push`", file.path);
            return Err(io::Error::new(ErrorKind::InvalidData, problem));
        }
    }
    Ok(())
}

fn is_without_tags(
    file: &ImageFile,
    has_only_tags: bool,
    read: impl Fn(Hash) -> io::Result<Vec<u8>>,
) -> io::Result<bool> {
    if !file.link.is_empty() || Hash::split(&file.chunks).count() > MAX_LIST_CHUNKS {
        return Ok(false);
    }
    let content = Hash::split(&file.chunks).map(read).collect::<io::Result<Vec<_>>>()?.concat();
    let Ok(list) = serde_json::from_slice::<Value>(&content) else { return Ok(false) };
    // Parsers differ in which of two equal keys counts. Docker writes neither those, nor spaces or escapes.
    let is_unambiguous = list.to_string().len() == content.trim_ascii_end().len();
    Ok(is_unambiguous && if has_only_tags { is_empty(&list) } else { !has_tag(&list) })
}

fn is_empty(value: &Value) -> bool {
    value.is_null()
        || value.as_array().is_some_and(Vec::is_empty)
        || value.as_object().is_some_and(|map| map.is_empty())
}

fn has_tag(value: &Value) -> bool {
    let is_tag_key = |key: &String| !key.is_ascii() || TAG_KEYS.contains(&key.to_ascii_lowercase().as_str());
    match value {
        Value::Array(items) => items.iter().any(has_tag),
        Value::Object(fields) => {
            fields.iter().any(|(key, value)| (is_tag_key(key) && !is_empty(value)) || has_tag(value))
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_accepted(path: &str, content: &str) -> bool {
        let chunks = Hash::concat([Hash::of(content.as_bytes())]).into();
        let manifest = ImageManifest { files: vec![ImageFile { path: path.into(), chunks, ..Default::default() }] };
        check(&manifest, |_| Ok(content.into())).is_ok()
    }

    #[test]
    fn an_archive_that_would_move_a_tag_is_refused() {
        assert!(is_accepted("manifest.json", "[{\"Config\":\"c\",\"RepoTags\":null}]\n"));
        assert!(is_accepted("index.json", r#"{"manifests":[{"digest":"sha256:0"}]}"#));
        for (path, content) in [
            ("manifest.json", r#"[{"RepoTags":["postgres:16"]}]"#),
            ("link/manifest.json", r#"[{"repotags":["postgres:16"]}]"#),
            ("manifest.json", r#"[{"RepoTags":["postgres:16"],"RepoTags":null}]"#),
            ("index.json", r#"{"manifests":[{"annotations":{"io.containerd.image.name":"postgres:16"}}]}"#),
            ("repositories", r#"{"postgres":{"16":"0"}}"#),
        ] {
            assert!(!is_accepted(path, content), "{path}: {content}");
        }
    }
}
