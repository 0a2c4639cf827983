//! Finds pointers of Git LFS among the files that `apply` sends. A checkout without `git lfs pull` has them in place of the real files.

use std::io::Read;
use std::path::{Path, PathBuf};

use flate2::read::GzDecoder;
use goat_core::model::ServiceFile;

use super::findings::Findings;
use super::sent_files::{MAX_SHOWN, fetch_archive};
use super::versions::NewFile;
use crate::client::Client;
use crate::compose::Stack;

/// The first line of a pointer and its limit, from "The Pointer" in the specification of Git LFS.
const FIRST_LINE: &[u8] = b"version https://git-lfs.github.com/spec/v1";
const MAX_POINTER_BYTES: u64 = 1_024;
const REMEDY: &str = "run `git lfs pull` in the project";

/// Refuses a pointer that would replace the real file of a running task, and warns of any other.
pub(super) async fn check(client: &Client, stack: &Stack, files: &[NewFile], findings: &mut Findings) {
    for NewFile { file, base } in files {
        let is_it = |used: &&ServiceFile| (used.kind, &used.name) == (file.kind, &file.name);
        let user = stack.services.iter().find_map(|it| Some((&it.spec.name, it.spec.files.iter().find(is_it)?)));
        let Some((service, used)) = user else { continue };
        let pointers =
            if used.is_archive { pointers_in(GzDecoder::new(&file.data[..])) } else { pointer_at_root(&file.data) };
        let Some(first) = pointers.first() else { continue };
        let source = file.path.as_deref().unwrap_or(base);
        match find_replaced(client, service, used, &pointers).await {
            Some(path) => findings.refuse(
                format!(
                    "{} is only a pointer of Git LFS, and would replace the real file of {service}",
                    below(source, path)
                ),
                REMEDY.into(),
            ),
            None => findings
                .warn(format!("{} is only a pointer of Git LFS, and is sent as that; {REMEDY}", below(source, first))),
        }
    }
}

/// Returns a pointer at whose path the service has other content now.
async fn find_replaced<'a>(
    client: &Client,
    service: &str,
    used: &ServiceFile,
    pointers: &'a [PathBuf],
) -> Option<&'a PathBuf> {
    for path in pointers.iter().take(MAX_SHOWN) {
        let present = fetch_archive(client, service, &below(&used.target, path)).await;
        if present.is_some_and(|archive| pointers_in(&archive[..]).is_empty()) {
            return Some(path);
        }
    }
    None
}

/// An empty `path` stands for the root itself.
fn below(root: &str, path: &Path) -> String {
    if path.as_os_str().is_empty() { root.to_owned() } else { Path::new(root).join(path).display().to_string() }
}

fn is_pointer(data: &[u8]) -> bool {
    let has_id = data.split(|byte| *byte == b'\n').any(|line| line.starts_with(b"oid sha256:"));
    data.starts_with(FIRST_LINE) && (data.len() as u64) < MAX_POINTER_BYTES && has_id
}

fn pointer_at_root(data: &[u8]) -> Vec<PathBuf> {
    Vec::from_iter(is_pointer(data).then(PathBuf::new))
}

/// Returns the paths of the pointers in a tar archive.
fn pointers_in(archive: impl Read) -> Vec<PathBuf> {
    let mut pointers = Vec::new();
    let mut archive = tar::Archive::new(archive);
    for mut entry in archive.entries().into_iter().flatten().map_while(Result::ok) {
        let mut data = Vec::new();
        if entry.by_ref().take(MAX_POINTER_BYTES).read_to_end(&mut data).is_ok() && is_pointer(&data) {
            pointers.extend(entry.path().map(|path| path.into_owned()));
        }
    }
    pointers
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_about_pointers_is_no_pointer() {
        let pointer = "version https://git-lfs.github.com/spec/v1\noid sha256:4d7a\nsize 12345\n";
        for (text, expected) in [
            (pointer.to_owned(), true),
            (pointer.replace('\n', "\r\n"), true),
            (format!("An example:\n{pointer}"), false),
            (pointer.repeat(20), false),
            (pointer.replace("oid", "and"), false),
        ] {
            assert_eq!(is_pointer(text.as_bytes()), expected, "{text}");
        }
    }
}
