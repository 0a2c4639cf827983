//! Volumes of which services write different subpaths. A dump has the data of one program, and would pass for all of them.

use std::collections::BTreeSet;

use goat_core::model::ServiceSpec;
use goat_core::model::text::list;
use goat_core::model::volume::may_be_named;

use crate::exit::print_stderr;

fn warning<'a>(specs: impl Iterator<Item = &'a ServiceSpec>, volume: &str) -> Option<String> {
    let written =
        specs.flat_map(|spec| spec.mounts.iter().filter(move |it| !it.read_only && may_be_named(it, spec, volume)));
    let parts: BTreeSet<String> = written.map(|mount| format!("/{}", mount.subpath)).collect();
    (parts.len() > 1).then(|| {
        format!(
            "warning: services write several parts of {volume} ({}), and a dump has only what its command prints; to protect the \
             others, give them a volume of their own, or back up the files with --pause or --stop",
            list(parts)
        )
    })
}

pub fn warn_about_dump<'a>(specs: impl Iterator<Item = &'a ServiceSpec>, volume: &str) {
    if let Some(text) = warning(specs, volume) {
        print_stderr(&text);
    }
}

#[cfg(test)]
mod tests {
    use goat_core::model::Mount;

    use super::*;

    #[test]
    fn only_another_written_part_is_missing_from_a_dump() {
        let spec = |source: &str, subpath: &str, read_only| {
            let mount = Mount { source: source.into(), subpath: subpath.into(), read_only, ..Mount::default() };
            ServiceSpec { mounts: vec![mount], ..ServiceSpec::default() }
        };
        let next_to_db = |other| warning([spec("all", "db", false), other].iter(), "all");
        assert!(next_to_db(spec("all", "uploads", false)).is_some_and(|text| text.contains("/db, /uploads")));
        for other in [spec("all", "db", false), spec("all", "uploads", true), spec("other", "uploads", false)] {
            assert_eq!(next_to_db(other), None);
        }
    }
}
