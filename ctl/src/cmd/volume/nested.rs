//! Volumes that services mount inside another one. A program sees them as one tree, and a copy of the outer one lacks them.

use std::collections::BTreeSet;
use std::path::Path;

use goat_core::model::ServiceSpec;
use goat_core::model::text::list;
use goat_core::model::volume::{lasting_mounts, may_be_named};

use crate::exit::print_stderr;

/// `effect` says what follows for the files at those paths.
pub(super) fn warn<'a>(specs: impl Iterator<Item = &'a ServiceSpec>, volume: &str, effect: &str) {
    let mut found = BTreeSet::new();
    for spec in specs {
        for outer in spec.mounts.iter().filter(|mount| may_be_named(mount, spec, volume)) {
            let others = lasting_mounts(spec).filter(|mount| !may_be_named(mount, spec, volume));
            let inner = others.filter(|mount| Path::new(&mount.target).starts_with(&outer.target));
            found.extend(inner.map(|mount| format!("{} at {:?}", mount.source, mount.target)));
        }
    }
    if !found.is_empty() {
        print_stderr(&format!("warning: inside {volume}, services mount {}; {effect}", list(found)));
    }
}
