//! Rules for the spec of a service whose updates have ended:
//!
//! - **Back to what worked.** After an update that cannot work, the service has the version that ran before.
//! - **Unknown stays.** No client has changed a field that its user did not name.

use goat_proto::v1;

/// An environment variable without effect that gets a new value with each update.
pub const VERSION: &str = "VERSION";

/// Returns the spec without the fields that users change on purpose.
fn constant_fields(spec: &v1::ServiceSpec) -> v1::ServiceSpec {
    let mut spec = v1::ServiceSpec { replicas: 0, ..spec.clone() };
    spec.env.remove(VERSION);
    spec.labels.clear();
    spec.annotations.clear();
    spec.files.iter_mut().for_each(|file| file.name.clear());
    spec.files.sort_by(|one, other| one.target.cmp(&other.target));
    spec.update.iter_mut().for_each(|update| update.canary = 0);
    spec
}

/// Compares a spec with the one before the last change. `may_advance`: the change may have led to a new version.
pub fn check(before: &v1::ServiceSpec, after: &v1::ServiceSpec, may_advance: bool) -> Option<String> {
    let name = &after.name;
    let [worked, version] = [before, after].map(|spec| spec.env.get(VERSION));
    if !may_advance && worked != version {
        return Some(format!("{name} has the version {version:?} instead of {worked:?}, which worked last"));
    }
    let [before, after] = [before, after].map(constant_fields);
    (before != after).then(|| format!("fields of {name} that nobody named have changed from {before:?} to {after:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(version: &str) -> v1::ServiceSpec {
        let env = [(VERSION.to_owned(), version.to_owned())].into();
        v1::ServiceSpec { name: "db".into(), env, strategy: "binpack".into(), ..Default::default() }
    }

    #[test]
    fn only_an_update_that_can_work_changes_the_version() {
        assert_eq!(check(&spec("1"), &spec("2"), true), None);
        assert_eq!(check(&spec("1"), &spec("1"), false), None);
        assert!(check(&spec("1"), &spec("2"), false).is_some_and(|text| text.contains("which worked last")));
    }

    #[test]
    fn an_erased_field_is_a_violation() {
        let erased = v1::ServiceSpec { strategy: String::new(), ..spec("2") };
        assert!(check(&spec("1"), &erased, true).is_some_and(|text| text.contains("nobody named")));
    }
}
