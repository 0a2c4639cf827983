//! Servers whose data has the name of their node. On another node they start empty next to it.

use goat_core::model::volume::{local_mounts, may_be_named};
use goat_core::model::{ServiceSpec, host_name};

use crate::exit::{Failure, print_stderr};

fn find<'a>(specs: &[&'a ServiceSpec], volumes: &[String]) -> Option<&'a str> {
    let mounts_one =
        |spec: &ServiceSpec| local_mounts(spec).any(|mount| volumes.iter().any(|name| may_be_named(mount, spec, name)));
    specs.iter().find(|spec| host_name::changes_with_node(spec) && mounts_one(spec)).map(|spec| spec.name.as_str())
}

pub(super) fn check_move(specs: &[&ServiceSpec], volumes: &[String]) -> Result<(), Failure> {
    let Some(name) = find(specs, volumes) else { return Ok(()) };
    Err(Failure::failed(format!(
        "{name} keeps its data under its host name, which follows its node, so it would start empty after the move"
    ))
    .with_hint(format!("first set its `hostname` to the name that `goatctl exec {name}.1 hostname` prints")))
}

/// Warns before a restore or an import, whose files may be of another node.
pub(super) fn warn(specs: &[&ServiceSpec], volume: &str) {
    if let Some(name) = find(specs, &[volume.to_owned()]) {
        print_stderr(&format!(
            "warning: {name} keeps its data under its host name, which follows its node; if the files are of another node, it starts \
             empty until you set `hostname` to the part after the @ of their directory"
        ));
    }
}
