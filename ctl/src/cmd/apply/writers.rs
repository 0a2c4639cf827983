//! Refuses a stack that would give data two writers, before anything is changed.

use goat_core::model::validate::{data_warnings, validate_writers};
use goat_core::service_restore::CurrentService;

use crate::compose::plan::PlannedService;
use crate::exit::{Failure, print_stderr};

/// Checks the services that the plan changes, and prints the warnings about their data.
pub(super) fn check(planned: &[PlannedService], current: &[CurrentService]) -> Result<(), Failure> {
    for spec in planned.iter().filter_map(|service| service.change.as_ref()?.spec.as_deref()) {
        let before = current.iter().find(|now| now.spec.name == spec.name && !now.removed).map(|now| &now.spec);
        validate_writers(spec, before).map_err(|invalid| Failure::usage(format!("{}: {invalid}", spec.name)))?;
        data_warnings(spec).iter().for_each(|warning| print_stderr(&format!("warning: {warning}")));
    }
    Ok(())
}
