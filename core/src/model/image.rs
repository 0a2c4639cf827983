//! Image references: `[HOST[:PORT]/]NAME[:TAG][@DIGEST]`.

/// The registry of images whose reference names no host.
pub const DEFAULT_REGISTRY: &str = "docker.io";

/// No valid reference has a space.
const UNTAGGED: &str = " (untagged)";

/// The parts of an image reference, which are not validated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ImageReference<'a> {
    /// With the host of the registry, if the reference names one.
    pub name: &'a str,
    pub tag: Option<&'a str>,
    pub digest: Option<&'a str>,
}

impl<'a> ImageReference<'a> {
    pub fn split(image: &'a str) -> Self {
        let (named, digest) = image.split_once('@').map_or((image, None), |(named, digest)| (named, Some(digest)));
        let after_host = named.rfind('/').map_or(0, |at| at + 1);
        match named[after_host..].rfind(':').map(|at| after_host + at) {
            Some(colon) => Self { name: &named[..colon], tag: Some(&named[colon + 1..]), digest },
            None => Self { name: named, tag: None, digest },
        }
    }

    /// The digest, or else the tag, which is `latest` if the reference has none.
    pub fn version(&self) -> &'a str {
        self.digest.or(self.tag).unwrap_or("latest")
    }

    /// The host of the registry, if the reference names one.
    pub fn host(&self) -> Option<&'a str> {
        let (first, _) = self.name.split_once('/')?;
        (first.contains(['.', ':']) || first == "localhost").then_some(first)
    }

    /// The name as Docker reports it: without the parts that go without saying for Docker Hub.
    pub fn short_name(&self) -> &'a str {
        let name = ["docker.io/", "index.docker.io/"].iter().find_map(|host| self.name.strip_prefix(host));
        let name = name.unwrap_or(self.name);
        name.strip_prefix("library/").filter(|official| !official.contains('/')).unwrap_or(name)
    }

    /// The host of the registry; [`DEFAULT_REGISTRY`] if the reference names none.
    pub fn registry(&self) -> &'a str {
        self.host().unwrap_or(DEFAULT_REGISTRY)
    }
}

/// Returns an image reference with its tag, or with its digest and no tag.
pub fn canonical_reference(image: &str) -> String {
    let reference = ImageReference::split(image);
    let separator = if reference.digest.is_some() { '@' } else { ':' };
    format!("{}{separator}{}", reference.name, reference.version())
}

/// Returns an image reference as runtimes list it: canonical, and with the [short name](ImageReference::short_name).
pub fn listed_reference(image: &str) -> String {
    let reference = ImageReference::split(image);
    canonical_reference(&image[reference.name.len() - reference.short_name().len()..])
}

/// Returns the name under which a node lists the image of a running task after it has lost its [`listed_reference`], as by a prune.
/// No task can start from that entry. It only tells which volumes the image declares.
pub fn untagged_reference(listed: &str) -> String {
    format!("{listed}{UNTAGGED}")
}

/// Returns the reference with which a task got the image that a node lists under this name.
pub fn reference_of_tasks(name: &str) -> &str {
    name.strip_suffix(UNTAGGED).unwrap_or(name)
}

/// Returns the name that images have for a processor architecture, from the kernel's name.
pub fn architecture(machine: &str) -> &str {
    match machine {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

/// Whether the text is a digest: `sha256:` and 64 hexadecimal digits.
pub fn is_digest(text: &str) -> bool {
    let hex = text.strip_prefix("sha256:").unwrap_or_default();
    hex.len() == 64 && hex.chars().all(|c| c.is_ascii_digit() || ('a'..='f').contains(&c))
}

/// Whether Docker would take the text for the id of an image, or for the beginning of one, if no image has that name.
pub fn may_be_id(text: &str) -> bool {
    let hex = text.strip_prefix("sha256:").unwrap_or(text);
    !hex.is_empty() && hex.chars().all(|c| c.is_ascii_hexdigit())
}

/// Returns the name under which `docker login` stores the credentials for a registry.
pub fn docker_login_key(registry: &str) -> &str {
    if registry == DEFAULT_REGISTRY { "https://index.docker.io/v1/" } else { registry }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_canonical_reference_has_a_tag_or_a_digest() {
        for (typed, canonical) in [
            ("a", "a:latest"),
            ("a:1", "a:1"),
            ("host:5000/a", "host:5000/a:latest"),
            ("host:5000/a/b:1", "host:5000/a/b:1"),
            ("host:5000/a:1@sha256:00", "host:5000/a@sha256:00"),
            ("a@sha256:00", "a@sha256:00"),
        ] {
            assert_eq!(canonical_reference(typed), canonical);
        }
    }

    #[test]
    fn runtimes_list_the_images_of_docker_hub_with_short_names() {
        for (typed, listed) in [
            ("docker.io/library/redis:7", "redis:7"),
            ("library/redis", "redis:latest"),
            ("index.docker.io/team/app@sha256:00", "team/app@sha256:00"),
            ("host:5000/library/a:1", "host:5000/library/a:1"),
        ] {
            assert_eq!(listed_reference(typed), listed);
        }
    }

    #[test]
    fn the_registry_is_the_first_part_only_if_that_is_a_host() {
        for (image, registry) in [
            ("a", "docker.io"),
            ("library/a:1", "docker.io"),
            ("localhost/a", "localhost"),
            ("host:5000/a", "host:5000"),
            ("ghcr.io/a/b@sha256:00", "ghcr.io"),
        ] {
            assert_eq!(ImageReference::split(image).registry(), registry, "{image}");
        }
    }
}
