//! Warns if an `apply` leaves services that share a route, but not their data.

use goat_core::problems::routes::split_data_warnings;
use goat_core::service_restore::CurrentService;

use crate::compose::plan::{Effect, PlannedService};
use crate::compose::{STACK_LABEL, Stack};
use crate::exit::print_stderr;

pub(super) fn warn(stack: &Stack, planned: &[PlannedService], current: &[CurrentService]) {
    let wanted = stack.services.iter().map(|service| &service.spec);
    let is_replaced = |name: &String| {
        wanted.clone().any(|spec| spec.name == *name)
            || planned.iter().any(|service| service.name == *name && service.effect == Effect::Removed)
    };
    let present = current.iter().filter(|service| !service.removed).map(|service| &service.spec);
    let staying = present.filter(|spec| spec.labels.get(STACK_LABEL) == Some(&stack.name) && !is_replaced(&spec.name));
    for text in split_data_warnings(wanted.clone().chain(staying)) {
        print_stderr(&format!("warning: {text}"));
    }
}
