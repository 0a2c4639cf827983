//! Applies the changes of a client that sees only a part of a spec.
//!
//! ```text
//! current ─ write ─► Docker's spec ─ read ─► base
//!                         └─ the client's changes ─ read ─► wanted
//! result = current + (wanted − base)
//! ```

use goat_core::model::ServiceSpec;

/// Returns `current` with the fields in which `wanted` differs from `base`.
pub(super) fn apply_changes(current: &ServiceSpec, base: &ServiceSpec, wanted: &ServiceSpec) -> ServiceSpec {
    let mut spec = current.clone();
    macro_rules! fields {
        ($($($name:ident).+),+) => { $(if wanted.$($name).+ != base.$($name).+ {
            spec.$($name).+ = Clone::clone(&wanted.$($name).+);
        })+ };
    }
    macro_rules! lists {
        ($($($name:ident).+),+) => { $(
            spec.$($name).+ = merge_list(&current.$($name).+, &base.$($name).+, &wanted.$($name).+);
        )+ };
    }
    fields!(image, image_digest, command, args, env, labels, mode, health, stop_grace_ms, init, pids_limit, rollback);
    fields!(reservations.cpu_millis, reservations.memory_bytes, limits.cpu_millis, limits.memory_bytes);
    fields!(generic_resources, placement.max_per_node, placement.spread_over);
    fields!(restart.condition, restart.max_attempts, restart.delay_ms, restart.stable_after_ms);
    fields!(update.parallelism, update.delay_ms, update.monitor_ms, update.max_failure_permille);
    fields!(update.failure_action, update.order);
    fields!(container.user, container.groups, container.workdir, container.hostname, container.tty, container.hosts);
    fields!(container.read_only, container.stop_signal, container.cap_add, container.cap_drop, container.sysctls);
    fields!(container.ulimits, container.oom_score_adj, container.dns, container.dns_search, container.dns_options);
    fields!(container.log_driver, container.log_options, container.stdin_open, container.no_healthcheck);
    fields!(container.memory_swap_bytes, container.memory_swappiness);
    fields!(routing.endpoint_mode);
    lists!(routing.ingress_ports);
    lists!(ports, mounts, files, placement.constraints, container.security_opts, container.networks);
    spec.restart.max_delay_ms = spec.restart.max_delay_ms.max(spec.restart.delay_ms);
    if wanted.container.no_healthcheck && !base.container.no_healthcheck {
        spec.health = None;
    }
    match (&mut spec.job, &wanted.job) {
        _ if wanted.job == base.job => {}
        (Some(job), Some(wanted)) => job.max_concurrent = wanted.max_concurrent,
        (job, wanted) => job.clone_from(wanted),
    }
    spec
}

/// Keeps the details of the items that the client has not changed, and the items that it cannot see.
fn merge_list<T: Clone + PartialEq>(current: &[T], base: &[T], wanted: &[T]) -> Vec<T> {
    if wanted == base {
        return current.to_vec();
    }
    if current.len() == base.len() {
        let original = |item| base.iter().zip(current).find(|(seen, _)| *seen == item).map_or(item, |(_, own)| own);
        return wanted.iter().map(original).cloned().collect();
    }
    let unseen = current.iter().filter(|item| !base.contains(item) && !wanted.contains(item));
    wanted.iter().chain(unseen).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_list_keeps_what_the_client_cannot_see() {
        assert_eq!(merge_list(&["a+", "b+"], &["a", "b"], &["b", "c"]), ["b+", "c"]);
        assert_eq!(merge_list(&["a", "hidden"], &["a"], &["c"]), ["c", "hidden"]);
    }
}
