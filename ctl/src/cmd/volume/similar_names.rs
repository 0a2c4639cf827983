//! Finds the volume that a user has meant, if its name differs only in the separators. The project `my_app` is the stack `my-app`,
//! and the service `shop_db` of Swarm is called `shop-db`, so both spellings occur in names of volumes.

use goat_core::model::ServiceSpec;
use goat_core::model::volume::{local_mounts, may_be_named};

use crate::cmd::changed_mounts::source_of;

const SLOT: &str = "{{.Task.Slot}}";

/// Returns the warning for a volume that gets files, if no service mounts it and one mounts a volume with a similar name.
pub(super) fn warning(specs: &[ServiceSpec], name: &str) -> Option<String> {
    let (service, used) = mounted_instead(specs, name)?;
    Some(format!(
        "warning: no service mounts {name}, and {service} mounts {used}; to give it these files, repeat an import with that name, \
         or a restore with `--as {used}`"
    ))
}

fn mounted_instead<'a>(specs: &'a [ServiceSpec], name: &str) -> Option<(&'a str, String)> {
    if specs.iter().any(|spec| spec.mounts.iter().any(|mount| may_be_named(mount, spec, name))) {
        return None;
    }
    let slots = || name.split(|letter: char| !letter.is_ascii_digit());
    specs.iter().find_map(|spec| {
        let sources = local_mounts(spec).map(|mount| source_of(mount, spec));
        let mut names = sources.flat_map(|source| slots().map(move |slot| source.replace(SLOT, slot)));
        Some((spec.name.as_str(), names.find(|other| letters(other) == letters(name))?))
    })
}

fn letters(name: &str) -> String {
    name.replace(['-', '_', '.'], "").to_lowercase()
}

#[cfg(test)]
mod tests {
    use goat_core::model::Mount;

    use super::*;

    #[test]
    fn a_mounted_name_with_other_separators_is_found() {
        for (sources, name, expected) in [
            ("my_app_uploads", "my-app_uploads", Some("my_app_uploads")),
            ("examplecom_data", "example-com_data", Some("examplecom_data")),
            ("{{.Service.Name}}-{{.Task.Slot}}", "shop_db-12", Some("shop-db-12")),
            ("{{.Task.Name}}", "shop_db.1", Some("shop-db.1")),
            ("my_app_uploads my-app_uploads", "my-app_uploads", None),
            ("{{.Task.Name}}", "shop-db.1", None),
            ("my_app_uploads", "my_app_uploads2", None),
        ] {
            let mount = |source: &str| Mount { source: source.into(), target: "/d".into(), ..Mount::default() };
            let mounts = sources.split(' ').map(mount).collect();
            let specs = [ServiceSpec { name: "shop-db".into(), mounts, ..ServiceSpec::default() }];
            assert_eq!(mounted_instead(&specs, name).map(|(_, used)| used).as_deref(), expected, "{name}");
        }
    }
}
