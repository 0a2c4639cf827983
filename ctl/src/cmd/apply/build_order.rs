//! The order in which the images of a stack are built: each one after those from which it is made, and, as with Compose,
//! after those of the services in its `depends_on`.

use std::collections::{BTreeMap, BTreeSet};

use goat_core::model::image::listed_reference;

use crate::compose::StackService;
use crate::compose::build::Build;

/// An image that will be built.
struct Step<'a> {
    name: &'a String,
    build: &'a Build,
    /// Its name and its further tags.
    tags: BTreeSet<String>,
    /// The images that its Dockerfile or its arguments name.
    bases: BTreeSet<String>,
    /// The images of the services on which its services depend.
    dependencies: BTreeSet<String>,
}

pub fn sorted<'a>(builds: &'a BTreeMap<String, Build>, services: &[StackService]) -> Vec<(&'a String, &'a Build)> {
    let step = |(name, build): (&'a String, &'a Build)| {
        let tags = build.options.iter().filter_map(|option| option.strip_prefix("--tag=")).chain([name.as_str()]);
        let tags = tags.map(listed_reference).collect();
        Step { name, build, tags, bases: bases_of(build), dependencies: dependencies_of(name, services) }
    };
    let mut left: Vec<Step<'a>> = builds.iter().map(step).collect();
    let mut order = Vec::new();
    while !left.is_empty() {
        let are_built = |step: &Step<'_>, images: &BTreeSet<String>| {
            left.iter().all(|other| other.name == step.name || other.tags.is_disjoint(images))
        };
        // A base comes first even if `depends_on` says otherwise, since that key is also about the order of starts.
        let free = left.iter().position(|step| are_built(step, &step.bases) && are_built(step, &step.dependencies));
        let next = free.or_else(|| left.iter().position(|step| are_built(step, &step.bases)));
        let step = left.remove(next.unwrap_or(0));
        order.push((step.name, step.build));
    }
    order
}

/// Also follows `depends_on` through services that are not built.
fn dependencies_of(image: &str, services: &[StackService]) -> BTreeSet<String> {
    let mut open: Vec<&StackService> = services.iter().filter(|service| service.spec.image == image).collect();
    let mut reached = BTreeMap::new();
    while let Some(service) = open.pop() {
        for needed in services.iter().filter(|other| service.dependencies.contains_key(&other.spec.name)) {
            if reached.insert(&needed.spec.name, listed_reference(&needed.spec.image)).is_none() {
                open.push(needed);
            }
        }
    }
    reached.into_values().collect()
}

/// Returns the words that may name an image. Any other word matches no image of the stack.
fn bases_of(build: &Build) -> BTreeSet<String> {
    // The Dockerfile of a remote context cannot be read here.
    let dockerfile =
        build.inline.clone().or_else(|| std::fs::read_to_string(&build.dockerfile).ok()).unwrap_or_default();
    let mut words: Vec<&str> = Vec::new();
    for line in dockerfile.lines() {
        let mut parts = line.split_whitespace();
        match parts.next().map(str::to_uppercase).as_deref() {
            Some("FROM") => words.extend(parts.find(|part| !part.starts_with("--"))),
            Some("ARG") => words.extend(parts.filter_map(|part| Some(part.split_once('=')?.1))),
            Some("COPY" | "RUN") => {
                words.extend(
                    parts.flat_map(|part| part.split(',')).filter_map(|part| Some(part.split_once("from=")?.1)),
                );
            }
            _ => {}
        }
    }
    let arguments = build.options.iter().filter_map(|option| option.strip_prefix("--build-arg=")?.split_once('='));
    words.extend(arguments.map(|(_, value)| value));
    let contexts = build.options.iter().filter_map(|option| option.split_once("=docker-image://"));
    words.extend(contexts.map(|(_, image)| image));
    words.into_iter().map(|word| listed_reference(word.trim_matches(['"', '\'']))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compose::tests::load_text;

    fn order(services: &str) -> String {
        let (stack, _) = load_text(&format!("{{name: s, services: {{{services}}}}}")).expect("the file is valid");
        let builds = stack.services.iter().filter_map(|it| Some((it.spec.image.clone(), it.build.clone()?))).collect();
        Vec::from_iter(sorted(&builds, &stack.services).into_iter().map(|(name, _)| name.as_str())).join(" ")
    }

    #[test]
    fn an_image_is_built_after_those_of_its_dependencies() {
        assert_eq!(order("a: {build: ., depends_on: [b]}, b: {image: x, depends_on: [c]}, c: {build: .}"), "s-c s-a");
    }

    #[test]
    fn an_image_is_built_after_its_base_whatever_depends_on_says() {
        for build in [
            "dockerfile_inline: 'from --platform=linux/amd64 s-b:latest AS first'",
            "dockerfile_inline: 'COPY --from=s-b /a /a'",
            "dockerfile_inline: 'ARG BASE=base:1'",
            "args: {BASE: s-b}",
        ] {
            let services = format!("a: {{build: {{{build}}}}}, b: {{build: {{tags: ['base:1']}}, depends_on: [a]}}");
            assert_eq!(order(&services), "s-b s-a", "{build}");
        }
    }
}
