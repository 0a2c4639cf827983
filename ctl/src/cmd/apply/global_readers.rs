//! Warns of a global service that reads the files of a service which writes them on one node.

use goat_core::model::volume::{binding_mounts, local_mounts};
use goat_core::model::{Mode, Mount, ServiceSpec};

use super::findings::Findings;
use crate::compose::Stack;

/// A service without an address may be meant to read whatever its node has, as a shipper of logs does.
pub fn warn(stack: &Stack, findings: &mut Findings) {
    let specs = || stack.services.iter().map(|service| &service.spec);
    for reader in specs().filter(|spec| spec.mode == Mode::Global) {
        let has_sent_files =
            |mount: &Mount| stack.sent_directories.iter().any(|it| it.volume == mount.source && !it.files.is_empty());
        for mount in local_mounts(reader).filter(|mount| has_address(reader) || has_sent_files(mount)) {
            let writes =
                |spec: &&ServiceSpec| binding_mounts(spec).any(|it| it.source == mount.source && !it.read_only);
            let Some(writer) = specs().find(writes) else { continue };
            findings.warn(format!(
                "{} is global, and has the files in {} only on the node of {}, which writes them; on each other node it lacks \
                 them; give it replicas instead, which run on that node",
                reader.name, mount.target, writer.name
            ));
        }
    }
}

fn has_address(spec: &ServiceSpec) -> bool {
    !spec.ports.is_empty() || !spec.routing.ingress_ports.is_empty() || !spec.routing.routes.is_empty()
}
