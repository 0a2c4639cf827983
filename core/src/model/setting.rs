//! Settings: the parts of a spec that change without replacing tasks, and therefore without a revision of their own.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::ServiceSpec;

/// Defines the settings with their fields in a spec.
macro_rules! settings {
    ($($variant:ident = $($field:ident).+,)+) => {
        /// A part of a spec that running tasks do not depend on. The replica count is not one: no rollback restores it.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        #[serde(rename_all = "kebab-case")]
        pub enum Setting {
            $($variant,)+
        }

        impl Setting {
            pub const ALL: &'static [Self] = &[$(Self::$variant),+];

            /// Gives `to` the value that this setting has in `from`.
            pub fn copy(self, from: &ServiceSpec, to: &mut ServiceSpec) {
                match self {
                    $(Self::$variant => to.$($field).+.clone_from(&from.$($field).+),)+
                }
            }

            /// Returns the settings that two specs differ in.
            pub fn changed(a: &ServiceSpec, b: &ServiceSpec) -> BTreeSet<Self> {
                let differs = |setting: &Self| match setting {
                    $(Self::$variant => a.$($field).+ != b.$($field).+,)+
                };
                Self::ALL.iter().copied().filter(differs).collect()
            }
        }
    };
}

settings! {
    Job = job,
    Pull = pull,
    Labels = labels,
    Annotations = annotations,
    Restart = restart,
    Placement = placement,
    OnDisconnect = on_disconnect,
    Update = update,
    Rollback = rollback,
    Routes = routing.routes,
}
