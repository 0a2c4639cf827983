//! Validation of image references.

use super::{Invalid, ensure};
use crate::model::ServiceSpec;
use crate::model::image::{ImageReference, is_digest};

const MAX_REFERENCE_CHARS: usize = 512;
const MAX_TAG_CHARS: usize = 128;

pub(super) fn validate(spec: &ServiceSpec) -> Result<(), Invalid> {
    let image = &spec.image;
    check_reference(image).map_err(|why| Invalid {
        field: "image",
        problem: format!(
            "{:?} is not an image reference ({why}); use [HOST[:PORT]/]NAME[:TAG][@DIGEST], as in alpine:3.20",
            image.chars().take(120).collect::<String>()
        ),
    })?;
    let Some(digest) = &spec.image_digest else { return Ok(()) };
    ensure((is_digest(digest) || spec.pushed_digest().is_some()) && !image.contains('@'), "image_digest", || {
        "must be sha256: and 64 hexadecimal digits, for an image without a digest of its own".into()
    })
}

/// Checks `[HOST[:PORT]/]PATH[:TAG][@DIGEST]`, the reference grammar of the distribution project. Returns what is wrong.
pub fn check_reference(image: &str) -> Result<(), &'static str> {
    let holds = |holds: bool, why: &'static str| if holds { Ok(()) } else { Err(why) };
    holds(!image.is_empty(), "it is empty")?;
    holds(image.len() <= MAX_REFERENCE_CHARS, "it is longer than 512 characters")?;
    let reference = ImageReference::split(image);
    holds(reference.digest.is_none_or(is_digest), "its digest is not sha256: and 64 hexadecimal digits")?;
    holds(reference.tag.is_none_or(is_tag), "its tag is malformed")?;
    let path = match reference.host() {
        Some(host) => {
            holds(is_valid_host(host), "its host is malformed")?;
            &reference.name[host.len() + 1..]
        }
        None => reference.name,
    };
    holds(path.split('/').all(is_path_part), "its name is malformed; names are in lower case")
}

fn is_tag(tag: &str) -> bool {
    let word = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '.' | '-');
    (1..=MAX_TAG_CHARS).contains(&tag.len()) && tag.chars().all(word) && !tag.starts_with(['.', '-'])
}

fn is_valid_host(host: &str) -> bool {
    let (name, port) = host.rsplit_once(':').map_or((host, None), |(name, port)| (name, Some(port)));
    let has_name = !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '.' | '-'));
    has_name && port.is_none_or(|port| port.parse::<u16>().is_ok())
}

fn is_path_part(part: &str) -> bool {
    let edge = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    part.starts_with(edge) && part.ends_with(edge) && part.chars().all(|c| edge(c) || matches!(c, '.' | '_' | '-'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn image_references_are_validated() {
        let digest = format!("a/b@sha256:{}", "0".repeat(64));
        for image in ["a", "a:1", "a/b:latest", "localhost:5000/a/b:1.0", "r.example/a_b/c-d", &digest] {
            assert_eq!(check_reference(image), Ok(()), "{image}");
        }
        for image in ["", ":1", "A", "a:", "a:b:c", "a//b", "-a", "a b", "host:99999/a", "a@sha256:00", "a:-x", "é"] {
            assert!(check_reference(image).is_err(), "{image}");
        }
    }

    #[test]
    fn a_digest_belongs_to_a_tag() {
        let digest = format!("sha256:{}", "0".repeat(64));
        let with = |image: &str, digest: &str| {
            let spec = ServiceSpec { image: image.into(), image_digest: Some(digest.into()), ..ServiceSpec::default() };
            validate(&spec)
        };
        assert_eq!(with("a:1", &digest), Ok(()));
        assert!(with("a:1", "sha256:00").is_err());
        assert!(with(&format!("a@{digest}"), &digest).is_err());
    }
}
