//! Finds the data that a change lets a service write next to another one. Each command decides whether it refuses or warns.

use std::fmt;
use std::path::Path;

use goat_core::model::volume::exclusive_mounts;
use goat_core::model::{Mode, Mount, ServiceSpec, template};

use super::changed_mounts::{describe, device_of, has_tasks, is_built, is_writing, source_of, writer_of};
use crate::client::Client;
use crate::exit::{Failure, print_stderr};
use crate::rows::spec_of;

/// Two services, and their mounts of the same data.
#[derive(Debug)]
pub struct Rivals<'a> {
    pub spec: &'a ServiceSpec,
    pub own: &'a Mount,
    pub other: &'a ServiceSpec,
    pub its: &'a Mount,
}

impl<'a> Rivals<'a> {
    /// Returns data of `other` that a service writes with `spec`, and did not write `before`.
    pub fn between(before: Option<&ServiceSpec>, spec: &'a ServiceSpec, other: &'a ServiceSpec) -> Option<Self> {
        let with_rival = |own: &'a Mount| {
            let by_name = writer_of(other, &source_of(own, spec));
            let its = by_name.or_else(|| writer_on_server(other, own)).or_else(|| writer_in_directory(other, own))?;
            Some(Self { spec, own, other, its })
        };
        new_mounts(before, spec).into_iter().filter_map(with_rival).min_by_key(Self::may_be_apart)
    }

    /// The same path of other nodes is other data.
    pub fn may_be_apart(&self) -> bool {
        self.directory().is_some() && self.spec.placement.constraints != self.other.placement.constraints
    }

    /// Returns the directory of a node that they write, unless one volume has that data.
    pub fn directory(&self) -> Option<&'a str> {
        directory_of(self.own).filter(|_| self.own.source.starts_with('/') || self.own.source != self.its.source)
    }
}

impl fmt::Display for Rivals<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let data = describe(&template::for_service(self.directory().unwrap_or(&self.own.source), &self.spec.name));
        write!(f, "{} and {} would both write {data}", self.spec.name, self.other.name)
    }
}

/// Returns those of `others` that are writing data which a service begins to write.
pub async fn find<'a>(
    client: &Client,
    before: Option<&ServiceSpec>,
    spec: &'a ServiceSpec,
    others: &'a [ServiceSpec],
) -> Result<Vec<Rivals<'a>>, Failure> {
    let mut found = Vec::new();
    for other in others {
        if other.name != spec.name
            && let Some(rivals) = Rivals::between(before, spec, other)
            && is_writing(client, other).await?
        {
            found.push(rivals);
        }
    }
    Ok(found)
}

/// Returns a spec as it is once it has tasks. A command that refuses must look ahead, since `service scale` only warns.
pub fn as_started(spec: &ServiceSpec) -> ServiceSpec {
    let mode = if has_tasks(spec) { spec.mode } else { Mode::Replicated { replicas: 1 } };
    ServiceSpec { mode, ..spec.clone() }
}

/// Returns the specs of the services that are not being removed.
pub async fn present_specs(client: &Client) -> Result<Vec<ServiceSpec>, Failure> {
    let services = client.list_services(None).await?.services;
    services.iter().filter(|service| !service.removed).map(|service| spec_of(service.spec.as_ref())).collect()
}

/// Warns about a change that was accepted, so a failed read does not end the command.
pub async fn warn(client: &Client, before: &ServiceSpec, spec: &ServiceSpec) {
    if new_mounts(Some(before), spec).is_empty() {
        return;
    }
    let others = present_specs(client).await.unwrap_or_default();
    for rivals in find(client, Some(before), spec, &others).await.unwrap_or_default() {
        let is_one_stack = spec.stack().is_some() && spec.stack() == rivals.other.stack();
        if is_one_stack && are_roles_of_one_program(spec, rivals.other) {
            continue;
        }
        let exception = if is_one_stack { "your Compose file has both" } else { "they can share it" };
        print_stderr(&format!("warning: {rivals}; unless {exception}, stop one of them now"));
    }
}

/// Whether two services run one image with different commands, as a web server and its worker do, and a renamed service does not.
fn are_roles_of_one_program(a: &ServiceSpec, b: &ServiceSpec) -> bool {
    (a.image == b.image || (is_built(a) && is_built(b))) && (a.command != b.command || a.args != b.args)
}

/// Returns the mounts through which a service begins to write. Without tasks, it writes nothing.
fn new_mounts<'a>(before: Option<&ServiceSpec>, spec: &'a ServiceSpec) -> Vec<&'a Mount> {
    let was_written =
        |own: &Mount| before.is_some_and(|old| has_tasks(old) && writer_of(old, &source_of(own, spec)).is_some());
    exclusive_mounts(spec).filter(|own| has_tasks(spec) && !was_written(own)).collect()
}

/// Returns the mount through which a service writes the directory on a server that another mount names, under any name of a volume.
fn writer_on_server<'a>(spec: &'a ServiceSpec, other: &Mount) -> Option<&'a Mount> {
    // The forms of NFS and CIFS.
    let is_remote = |device: &String| device.contains(":/") || device.starts_with("//");
    let wanted = other.volume.as_ref().filter(|volume| volume.options.get("device").is_some_and(is_remote))?;
    exclusive_mounts(spec).find(|mount| mount.volume.as_ref().is_some_and(|volume| volume.options == wanted.options))
}

/// Like [`writer_on_server`], for a directory of a node to which a volume is bound.
fn writer_in_directory<'a>(spec: &'a ServiceSpec, other: &Mount) -> Option<&'a Mount> {
    let wanted = Path::new(directory_of(other).filter(|it| !it.contains("{{"))?);
    exclusive_mounts(spec).find(|mount| directory_of(mount).map(Path::new) == Some(wanted))
}

/// Returns the path of a mount, or the directory to which its volume is bound.
fn directory_of(mount: &Mount) -> Option<&str> {
    Some(device_of(mount).unwrap_or(&mount.source).as_str()).filter(|path| path.starts_with('/'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_worker_is_no_rival_of_its_web_server() {
        let spec = |image: &str, word: &str| ServiceSpec {
            image: image.into(),
            args: vec![word.into()],
            ..ServiceSpec::default()
        };
        let web = spec("app:1", "serve");
        let others = [spec("app:1", "work"), spec("app:1", "serve"), spec("app:2", "--fast")];
        assert_eq!(others.map(|other| are_roles_of_one_program(&web, &other)), [true, false, false]);
    }
}
