//! Builds the images of a stack with the user's Docker, and pushes them to the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use goat_core::model::node::ARCHITECTURE_LABEL;
use goat_core::model::pushed_image::{parse_spec_digest, spec_digest};
use goat_core::model::{PullPolicy, ServiceSpec};
use goat_core::service_restore::CurrentService;
use goat_proto::images::Hash;

use super::build_order;
use crate::cli::{ApplyArgs, ResolveImages};
use crate::cmd::image::{docker, push};
use crate::cmd::images::ImageResolver;
use crate::command_context::CommandContext;
use crate::compose::Stack;
use crate::compose::build::{Build, When, processor};
use crate::compose::plan::current_spec;
use crate::exit::{Failure, print_stderr};

/// The images that are built, by their names.
pub struct Builds(BTreeMap<String, Build>);

impl Builds {
    /// Decides what is built, and fails if that cannot work. Until [`Self::run`], an image has its present digest or a made-up one.
    pub async fn plan(
        context: &CommandContext,
        stack: &mut Stack,
        current: &[CurrentService],
        args: &ApplyArgs,
    ) -> Result<Self, Failure> {
        let (mut builds, mut resolver) = (BTreeMap::<String, Build>::new(), ImageResolver::new(&context.client));
        let present = |spec: &ServiceSpec| current_spec(current, &spec.name).filter(|now| now.image == spec.image);
        for (spec, build) in stack.services.iter().filter_map(|service| Some((&service.spec, service.build.as_ref()?)))
        {
            let is_built = match (build.when, present(spec)) {
                _ if args.no_build || spec.image_digest.is_some() => false,
                _ if args.build => true,
                (When::Always, _) => true,
                (_, Some(now)) => now.pushed_digest().is_some() && build.missing_path().is_none(),
                (When::OnRequest, None) => false,
                (When::UnlessPublished, None) if build.missing_path().is_some() => false,
                (When::UnlessPublished, None) if args.resolve_image == ResolveImages::Never => true,
                (When::UnlessPublished, None) => {
                    let digest = resolver.digest_of(&spec.image).await;
                    let is_published = digest.is_some_and(|digest| parse_spec_digest(&digest).is_none());
                    if is_published {
                        print_stderr(&format!(
                            "note: {} comes from its registry, as with Compose; --build builds it",
                            spec.image
                        ));
                    }
                    !is_published
                }
            };
            if is_built && let Some(path) = build.missing_path() {
                let message =
                    format!("{}: the image cannot be built, since {} does not exist", spec.name, path.display());
                return Err(Failure::usage(message).with_hint("correct `build`, or replace it by `image`"));
            }
            if is_built {
                let first = builds.entry(spec.image.clone()).or_insert_with(|| build.clone());
                if *first != (Build { when: first.when, ..build.clone() }) {
                    warn_about_shared_name(spec);
                }
            } else if let Some(path) = build.missing_path().filter(|_| !args.no_build && spec.image_digest.is_none()) {
                let is_pushed = match present(spec) {
                    Some(now) => now.pushed_digest().is_some(),
                    None if build.when == When::OnRequest || args.resolve_image == ResolveImages::Never => false,
                    None => resolver.digest_of(&spec.image).await.is_some_and(|it| parse_spec_digest(&it).is_some()),
                };
                if is_pushed {
                    warn_about_unbuilt(spec, path);
                }
            }
        }
        for (name, build) in &builds {
            docker::check()?;
            let architecture = build.platform.as_deref().and_then(processor);
            push::plan(&context.client, name, architecture.unwrap_or_default()).await?;
        }
        for spec in
            stack.services.iter_mut().map(|service| &mut service.spec).filter(|spec| builds.contains_key(&spec.image))
        {
            let digest = present(spec).and_then(ServiceSpec::pushed_digest).map(str::to_owned);
            spec.image_digest =
                Some(spec_digest(&digest.unwrap_or_else(|| Hash::of(spec.image.as_bytes()).to_string())));
            spec.pull = PullPolicy::default();
        }
        Ok(Self(builds))
    }

    pub fn names(&self) -> impl Iterator<Item = &String> {
        self.0.keys()
    }

    /// Builds all images, pushes them, and sets their digests.
    pub async fn run(&self, context: &CommandContext, stack: &mut Stack, is_quiet: bool) -> Result<(), Failure> {
        let of_nodes = foreign_platform(context).await?;
        let mut images = BTreeMap::new();
        for (name, build) in build_order::sorted(&self.0, &stack.services) {
            let platform = build.platform.as_deref().or(of_nodes.as_deref());
            images.insert(name.to_owned(), docker::build(name, build, platform, is_quiet)?);
        }
        for (name, image) in images {
            let pushed = push::push(&context.client, &name, image, false).await?;
            if !is_quiet && pushed.sent_bytes > 0 {
                print_stderr(&format!("pushed {name}  {pushed}"));
            }
            let users = stack.services.iter_mut().map(|service| &mut service.spec).filter(|spec| spec.image == name);
            users.for_each(|spec| spec.image_digest = Some(spec_digest(&pushed.image.digest)));
        }
        Ok(())
    }
}

fn warn_about_shared_name(spec: &ServiceSpec) {
    print_stderr(&format!(
        "warning: {} does not get its own `build`, since another service builds {} in another way; give each its own `image`",
        spec.name, spec.image
    ));
}

/// A machine without the sources may deploy an image that another has pushed, so this is no error.
fn warn_about_unbuilt(spec: &ServiceSpec, missing: &Path) {
    print_stderr(&format!(
        "warning: {} is not built, since {} does not exist, and runs the {} that was pushed earlier; correct `build`, or \
         use --no-build",
        spec.name,
        missing.display(),
        spec.image
    ));
}

/// Returns the platform of the nodes, if none of them has the processor of this machine.
async fn foreign_platform(context: &CommandContext) -> Result<Option<String>, Failure> {
    let nodes = context.client.list_nodes(None).await?.nodes;
    let known: BTreeSet<&String> = nodes.iter().filter_map(|node| node.labels.get(ARCHITECTURE_LABEL)).collect();
    let own = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    Ok(known
        .first()
        .filter(|_| known.iter().all(|other| *other != own))
        .map(|architecture| format!("linux/{architecture}")))
}
